// node-redis with its defaults: see ../README.md.
const client = require("redis").createClient({ url: `redis://${process.argv[2]}` });
client.on("error", () => {});
client.connect().then(async () => {
    for (;;) {
        await client.set("a", "1").then(console.log, () => {});
        await new Promise((resolve) => setTimeout(resolve, 10));
    }
});
