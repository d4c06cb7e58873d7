// The unit tests of the pure modules. esbuild bundles them, so Node needs no TypeScript support.

import "./access.mjs";
import "./applications.mjs";
import "./forms.mjs";
import "./history.mjs";
import "./images.mjs";
import "./lib.mjs";
import "./live.mjs";
import "./logs.mjs";
import "./services.mjs";
