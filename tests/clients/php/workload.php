<?php
// The workload that every client program runs. See ../README.md.

const READY = 200;
const PATIENCE_S = 30;
const PAUSE_US = 20_000;

function fail(string $message): never
{
    fwrite(STDERR, "$message\n");
    exit(1);
}

function check(Redis|RedisCluster $client, string $name, int $number): void
{
    $seen = $client->get("$name:$number");
    if ($seen !== (string) $number) {
        fail("$name:$number holds " . var_export($seen, true));
    }
}

// Runs the workload. $connect returns the client to use at first and after each error.
function run(string $name, callable $connect): void
{
    $client = null;
    $acknowledged = $errors = 0;
    $gap = 0.0;
    $stop = false;
    $last_success = microtime(true);
    while (!$stop) {
        try {
            $client ??= $connect();
            // set() may return false instead of throwing.
            if (@$client->set("$name:$acknowledged", (string) $acknowledged) !== true) {
                throw new RedisException("not written");
            }
            $acknowledged += 1;
            if ($acknowledged === READY) {
                echo "ready\n";
            }
            check($client, $name, random_int(0, $acknowledged - 1));
            $stop = $client->get("clients:stop");
            $now = microtime(true);
            $gap = max($gap, $now - $last_success);
            $last_success = $now;
        } catch (RedisClusterException | RedisException $error) {
            $client = null;
            $errors += 1;
            if (microtime(true) - $last_success > PATIENCE_S) {
                fail("nothing succeeds any more: $error");
            }
            usleep(PAUSE_US);
        }
    }
    for ($count = 0; $count < READY; $count += 1) {
        check($client, $name, random_int(0, $acknowledged - 1));
    }
    printf("acknowledged=%d errors=%d gap_ms=%d\n", $acknowledged, $errors, $gap * 1000);
}
