<?php
// phpredis with its defaults: see ../README.md.
for (;; usleep(10_000)) {
    try {
        $client = new Redis();
        $client->connect($argv[1]);
        while ($client->set("a", 1)) {
            echo "OK\n";
            usleep(10_000);
        }
    } catch (RedisException) {
        // Connect again.
    }
}
