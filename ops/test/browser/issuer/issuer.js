// Usage: node issuer.js PORT KEY_FILE
// Runs an OpenID provider on loopback. It grants JWT access tokens for the audience "mortise" to two clients, whose
// secret is "secret". KEY_FILE has the signing key in PEM.
import {createPrivateKey} from "node:crypto";
import {readFileSync} from "node:fs";
import Provider from "oidc-provider";

const [port, keyFile] = process.argv.slice(2);
/** @type {Record<string, number>} */
const lifetimeSeconds = {"on-call": 3600, "brief": 20};

const provider = new Provider(`http://127.0.0.1:${port}`, {
  jwks: {keys: [createPrivateKey(readFileSync(keyFile)).export({format: "jwk"})]},
  clients: Object.keys(lifetimeSeconds).map((id) => ({
    client_id: id, client_secret: "secret", grant_types: ["client_credentials"], redirect_uris: [], response_types: [],
  })),
  ttl: {ClientCredentials: (_context, _token, client) => lifetimeSeconds[client.clientId]},
  features: {
    devInteractions: {enabled: false},
    clientCredentials: {enabled: true},
    resourceIndicators: {
      defaultResource: () => "urn:mortise",
      getResourceServerInfo: () => ({audience: "mortise", scope: "", accessTokenFormat: "jwt"}),
    },
  },
});
provider.listen(Number(port), "127.0.0.1", () => console.log("listening"));
