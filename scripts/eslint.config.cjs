// ESLint's recommended rules, for scripts that run under Node.js.
const { recommended } = require("@eslint/js").configs;

const globals = { console: "readonly", process: "readonly", setTimeout: "readonly" };

module.exports = [recommended, { languageOptions: { globals } }];
