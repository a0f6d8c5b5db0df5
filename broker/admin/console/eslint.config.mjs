// ESLint's recommended rules. The TypeScript checker finds undefined names.
import { createRequire } from "node:module";

export default [createRequire(process.argv[1])("@eslint/js").configs.recommended, { rules: { "no-undef": "off" } }];
