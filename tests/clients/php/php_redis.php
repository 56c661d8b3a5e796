<?php
// phpredis, the extension, its cluster client. See ../README.md.

require __DIR__ . "/workload.php";

$client = new RedisCluster(null, [$argv[1]], 5, 5);
run("php_redis", fn() => $client);
