// ESLint's recommended rules. The tests of the console run in Node.js, and pass functions to a browser.
import js from "@eslint/js";
import globals from "globals";

export default [js.configs.recommended, { languageOptions: { globals: { ...globals.node, ...globals.browser } } }];
