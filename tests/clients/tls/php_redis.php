<?php
// Writes and reads keys with phpredis's cluster client over TLS.
// Usage: php_redis.php CERTIFICATE_DIRECTORY CLUSTER_HOST:PORT

[, $directory, $seed] = $argv;
$tls = ["cafile" => "$directory/ca.crt", "local_cert" => "$directory/alice.crt", "local_pk" => "$directory/alice.key"];
$client = new RedisCluster(null, [$seed], 30, 30, false, null, $tls);
for ($number = 0; $number < 30; $number++) {
    if (!$client->set("php:$number", "$number") || $client->get("php:$number") !== "$number") {
        exit(1);
    }
}
echo "done\n";
