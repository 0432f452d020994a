import js from "@eslint/js";
import typescript from "typescript-eslint";

export default [
  { ignores: ["dist"] },
  js.configs.recommended,
  ...typescript.configs.strict,
  { rules: { eqeqeq: "error", "max-lines": ["error", 600], "max-lines-per-function": ["error", 70] } },
  { files: ["tests/**"], languageOptions: { globals: { AbortSignal: "readonly", Buffer: "readonly", console: "readonly", process: "readonly" } } },
];
