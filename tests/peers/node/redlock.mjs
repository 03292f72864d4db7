#!/usr/bin/env node
// A peer that uses node-redlock. Reads one command per line and prints one reply per line.
//
//     redlock.mjs ADDRESS KEY
import { createInterface } from "node:readline";
import Redis from "ioredis";
import Redlock, { ResourceLockedError } from "redlock";

const [address, key] = process.argv.slice(2);
const redlock = new Redlock([new Redis(`redis://${address}`)], { retryCount: 0 });
let lock;
const commands = {
  acquire: async () => (lock = await redlock.acquire([key], 60_000)),
  extend: async () => (lock = await lock.extend(60_000)),
  release: () => lock.release(),
};

console.log("ready");
for await (const line of createInterface({ input: process.stdin })) {
  try {
    await commands[line]();
    console.log("ok");
  } catch (error) {
    const [cause] = (await error.attempts?.[0])?.votesAgainst.values() ?? [error];
    console.log(cause instanceof ResourceLockedError ? "refused" : String(cause));
  }
}
await redlock.quit();
