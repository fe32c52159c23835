// The identity provider sends the browser here. The UI takes over its reply, and Back does not return to the code.

import { HOME, keepForTab } from "../state.js";

keepForTab("sign-in-reply", location.search.slice(1));
location.replace(HOME);
