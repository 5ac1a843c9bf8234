// A worker for a keyed resource of kind service (docs/reference/service-protocol.md).
// Run it with: FENCEPOST_WORKER_SECRET=... node worker.mjs PORT
import { createHmac, timingSafeEqual } from "node:crypto";
import { createServer } from "node:http";
import { hostname } from "node:os";
import { buffer } from "node:stream/consumers";

const secrets = (process.env.FENCEPOST_WORKER_SECRET ?? "").split(/[\s,]+/).filter(Boolean);
const charges = new Map(); // Stands in for a payment API that remembers idempotency keys.

const effects = {
  charge: {
    execute({ operation_id, payload }) {
      if (!(payload.cents > 0)) return { outcome: "failed", error: "cents must be positive" };
      if (!charges.has(operation_id)) charges.set(operation_id, { number: charges.size + 1, cents: payload.cents });
      return { outcome: "done", result: charges.get(operation_id) };
    },
    query({ operation_id }) {
      const result = charges.get(operation_id);
      return result ? { outcome: "done", result } : { outcome: "not_applied" };
    },
  },
};

function isSigned(body, header = "") {
  const given = header.split(",").map((each) => Buffer.from(each.trim(), "hex"));
  const expected = secrets.map((secret) => createHmac("sha256", secret).update(body).digest());
  return expected.some((ours) => given.some((each) => each.length === ours.length && timingSafeEqual(each, ours)));
}

async function run(call, action, command) {
  if (!Object.hasOwn(effects, command?.effect)) return { outcome: "missing" };
  // Check right before the effect starts. The call may have waited in a queue, or this process may have been frozen.
  const leftSeconds = call.deadline + (call.clock_offsets?.[hostname()] ?? 0) - Date.now() / 1000;
  if (leftSeconds < call.timeout_s / 2) return { outcome: "not_attempted", error: "the call came too late" };
  try {
    return await effects[command.effect][action](command);
  } catch (error) {
    return { outcome: "unknown", error: String(error) };
  }
}

async function answer(request) {
  const body = await buffer(request);
  const call = isSigned(body, request.headers["fencepost-signature"]) && JSON.parse(body);
  if (!call || Math.abs(call.time - Date.now() / 1000) > 300) {
    return [401, { outcome: "not_attempted", error: "the signature or the time is wrong" }];
  }
  if (call.action === "describe") {
    const described = Object.fromEntries(Object.keys(effects).map((name) => [name, {}]));
    return [200, { outcome: "done", effects: described, batch_limit: 256 }];
  }
  if (call.action === "execute_batch") {
    const outcomes = await Promise.all(call.commands.map((command) => run(call, "execute", command)));
    return [200, { outcome: "done", outcomes }];
  }
  return [200, await run(call, call.action, call.command)];
}

createServer({ keepAliveTimeout: 620_000 }, async (request, response) => {
  const received = Date.now() / 1000;
  const [status, reply] = await answer(request).catch((error) => [200, { outcome: "unknown", error: String(error) }]);
  response.writeHead(status, { "Content-Type": "application/json" });
  const clock = { name: hostname(), received, replied: Date.now() / 1000 };
  response.end(JSON.stringify({ call: request.headers["fencepost-call"], clock, ...reply }));
}).listen(Number(process.argv[2]), "127.0.0.1");
