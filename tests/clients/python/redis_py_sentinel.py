"""redis-py, the Sentinel client that the example in the given file creates."""

import runpy
import sys
from functools import partial

import workload

example = runpy.run_path(sys.argv[1])
client, retried = example["client"], example["retried"]
set_key, get_key = partial(retried, client.set), partial(retried, client.get)
workload.run("redis_py_sentinel", set_key, get_key)
