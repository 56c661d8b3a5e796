// Writes and reads keys with node-redis's cluster client over TLS.
// Usage: node_redis.js CERTIFICATE_DIRECTORY CLUSTER_HOST:PORT

const assert = require("assert");
const { readFileSync } = require("fs");
const { createCluster } = require("redis");

async function main(directory, seed) {
    const [ca, cert, key] = ["ca.crt", "alice.crt", "alice.key"].map((name) => readFileSync(`${directory}/${name}`));
    const [host, port] = seed.split(":");
    const client = createCluster({
        rootNodes: [{ socket: { host, port: Number(port) } }],
        defaults: { socket: { tls: true, ca, cert, key, reconnectStrategy: () => new Error("gone") } },
    });
    await client.connect();
    for (let number = 0; number < 30; number++) {
        await client.set(`node:${number}`, `${number}`);
        assert.strictEqual(await client.get(`node:${number}`), `${number}`);
    }
    console.log("done");
    process.exit(0);
}

main(...process.argv.slice(2));
