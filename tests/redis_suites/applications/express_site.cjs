// An Express site with its sessions in Redis: node express_site.cjs PORT REDIS_URL node-redis|ioredis

const express = require("express");
const session = require("express-session");

const [port, url, library] = process.argv.slice(2);

async function openStore() {
  if (library === "ioredis") {
    const Redis = require("ioredis");
    const { RedisStore } = require("connect-redis-8"); // version 9 dropped support for ioredis
    return new RedisStore({ client: new Redis(url), prefix: "session:" });
  }
  const { createClient } = require("redis");
  const { RedisStore } = require("connect-redis");
  return new RedisStore({ client: await createClient({ url }).connect(), prefix: "session:" });
}

openStore().then((store) => {
  const app = express();
  app.use(session({ store, secret: "test", resave: false, saveUninitialized: false, cookie: { maxAge: 3600_000 } }));
  app.get("/visit", (request, response) => {
    request.session.visits = (request.session.visits ?? 0) + 1;
    response.json(request.session.visits);
  });
  app.get("/visits", (request, response) => response.json(request.session.visits ?? 0));
  app.get("/logout", (request, response, next) => {
    request.session.destroy((error) => (error ? next(error) : response.json(0)));
  });
  app.get("/all", (request, response, next) => {
    store.all((error, all) => (error ? next(error) : response.json(all.map((one) => one.visits).sort())));
  });
  app.listen(Number(port), "127.0.0.1");
});
