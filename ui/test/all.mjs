// The unit tests of the pure modules. esbuild bundles them, so Node needs no TypeScript support.

import "./forms.mjs";
import "./lib.mjs";
import "./live.mjs";
import "./logs.mjs";
