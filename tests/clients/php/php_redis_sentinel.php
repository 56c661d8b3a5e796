<?php
// phpredis, with the function connect() of the example in the given file. See ../README.md.

require __DIR__ . "/workload.php";
require $argv[1];

run("php_redis_sentinel", connect(...));
