// Prints signed webhooks as JSON, each with the verdict of its sender's own library. `check-senders`
// runs it with the secret, and compares the verdicts with those of Sluice.

import { createHmac } from "node:crypto";
import * as github from "@octokit/webhooks-methods";
import "@shopify/shopify-api/adapters/web-api";
import { ApiVersion, LogSeverity, shopifyApi } from "@shopify/shopify-api";
import slack from "@slack/bolt";
import { Webhook } from "standardwebhooks";
import Stripe from "stripe";

const SECRET = process.argv[2];
const BODY = '{"type": "paid", "note": "grüße"}\n';
const NOW = Math.floor(Date.now() / 1000);

const hmac = (secret, text, encoding) => createHmac("sha256", secret).update(text).digest(encoding);

// The libraries of Shopify and Slack can only verify.
const SCHEMES = {
  github: {
    sign: async (secret) => ({ "x-hub-signature-256": await github.sign(secret, BODY) }),
    verify: (headers, body) => github.verify(SECRET, body, headers["x-hub-signature-256"]),
  },
  stripe: {
    sign: (secret, timestamp) => ({
      "stripe-signature": Stripe.webhooks.generateTestHeaderString({ payload: BODY, secret, timestamp }),
    }),
    verify: (headers, body) => Stripe.webhooks.constructEvent(body, headers["stripe-signature"], SECRET),
  },
  shopify: {
    sign: (secret) => ({
      "x-shopify-hmac-sha256": hmac(secret, BODY, "base64"),
      "x-shopify-topic": "orders/paid",
      "x-shopify-shop-domain": "shop.example.com",
      "x-shopify-api-version": "2026-01",
      "x-shopify-webhook-id": "1",
    }),
    verify: async (headers, rawBody) => {
      const { webhooks } = shopifyApi({
        apiKey: "key",
        apiSecretKey: SECRET,
        hostName: "example.com",
        apiVersion: ApiVersion.Unstable,
        isEmbeddedApp: false,
        logger: { level: LogSeverity.Error },
      });
      const rawRequest = new Request("https://example.com/", { method: "POST", headers });
      return (await webhooks.validate({ rawBody, rawRequest })).valid;
    },
  },
  slack: {
    sign: (secret, time) => ({
      "x-slack-signature": `v0=${hmac(secret, `v0:${time}:${BODY}`, "hex")}`,
      "x-slack-request-timestamp": `${time}`,
    }),
    verify: (headers, body) => slack.isValidSlackRequest({ signingSecret: SECRET, headers, body }),
  },
  "standard-webhooks": {
    sign: (secret, time) => ({
      "webhook-id": "msg_1",
      "webhook-timestamp": `${time}`,
      "webhook-signature": new Webhook(secret).sign("msg_1", new Date(time * 1000), BODY),
    }),
    verify: (headers, body) => new Webhook(SECRET).verify(body, headers),
  },
};

const cases = [];
for (const [scheme, { sign, verify }] of Object.entries(SCHEMES)) {
  for (const [name, secret, age, body] of [
    ["valid", SECRET, 0, BODY],
    ["three minutes old", SECRET, 180, BODY],
    ["six minutes old", SECRET, 360, BODY],
    ["another secret", `whsec_${"A".repeat(32)}`, 0, BODY],
    ["another body", SECRET, 0, BODY.trim()],
  ]) {
    const headers = await sign(secret, NOW - age);
    const verdict = Promise.resolve().then(() => verify(headers, body));
    cases.push({ scheme, name, headers, body, accepted: await verdict.then(Boolean, () => false) });
  }
}
console.log(JSON.stringify(cases));
