"""The Lua scripts that HAProxy runs. They contain no text of users. Pure.

Source: HAProxy's doc/lua-api/index.rst.
"""

from __future__ import annotations

from worker.proxy import forwardauth

NAME = "scripts.lua"
NO_RESPONSE = "Bad Gateway: the task sent no valid response"

# HAProxy 2.6 ends a request without a response if the next hop closes while it writes the body.
# Clients take that to mean that nothing was processed, and send the request again.
_ALWAYS_RESPOND = f"""
local Respond = {{id = "respond", flags = filter.FLT_CFG_FL_HTX}}
Respond.__index = Respond

function Respond:new()
    return setmetatable({{}}, Respond)
end

function Respond:end_analyze(txn, channel)
    if not txn:get_var("txn.answered") and channel:is_resp() then
        txn:done({{
            status = 502,
            headers = {{["content-type"] = {{"text/plain"}}}},
            body = "502 {NO_RESPONSE}\\n",
        }})
    end
end

core.register_filter("respond", Respond, function(class) return class end)
"""

RESPOND_RULES = ("filter lua.respond", "http-after-response set-var(txn.answered) bool(1)")
"""Makes a backend answer every request, with 502 if nothing else does."""

TEXT = _ALWAYS_RESPOND + forwardauth.SCRIPT
