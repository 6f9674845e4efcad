const globals = require("globals");

module.exports = [
  require("@eslint/js").configs.recommended,
  // The page's files are joined into one script.
  { files: ["src/**"], languageOptions: { globals: globals.browser, sourceType: "script" } },
  { ignores: ["src/**"], languageOptions: { globals: globals.node } },
];
