// ESLint's recommended rules, for scripts that run under Node.js or in a browser.
const { recommended } = require("@eslint/js").configs;

const globals = { console: "readonly", process: "readonly", setTimeout: "readonly" };

const browser = `AbortSignal DOMParser EventSource FormData Node URLSearchParams clearTimeout
  document fetch localStorage`.split(/\s+/);

module.exports = [
  recommended,
  { languageOptions: { globals } },
  {
    files: ["crates/console/assets/*.js"],
    languageOptions: { globals: Object.fromEntries(browser.map((name) => [name, "readonly"])) },
  },
];
