"""The Lua scripts that HAProxy runs. They contain no text of users. Pure.

Source: HAProxy's doc/lua-api/index.rst.
"""

from __future__ import annotations

from worker.proxy import forwardauth, maps

NAME = "scripts.lua"
NO_RESPONSE = "Bad Gateway: the task sent no valid response"
ORPHAN_SECONDS = 10
"""How often HAProxy looks whether it still has a daemon."""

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

# HAProxy 2.6 ends an HTTP/2 stream normally when its response breaks off, and no rule can reset it.
# A second response in that stream is an error to the client. Source: RFC 9113, section 8.1.
_SHOW_BREAK = """
local Break = {id = "break", flags = filter.FLT_CFG_FL_HTX}
Break.__index = Break

function Break:new()
    return setmetatable({}, Break)
end

function Break:http_headers(txn, message)
    if message:is_resp() and txn.f:fc_http_major() == 2 and txn.f:status() >= 200 then
        self.is_open = true
        filter.register_data_filter(self, message.channel)
    end
end

-- Without this function, a filtered stream never ends.
function Break:http_payload(txn, message)
end

function Break:http_end(txn, message)
    self.is_open = self.is_open and not message:is_resp()
end

function Break:end_analyze(txn, channel)
    if self.is_open and channel:is_resp() then
        self.is_open = false
        txn:done({status = 502, body = "\\n"})
    end
end

core.register_filter("break", Break, function(class) return class end)
"""

# No rule can write to a map after the proxy's own response, such as a 504.
_COUNT_FAILURE = f"""
core.register_fetches("count_failure", function(txn)
    local count = tonumber(txn:get_var("txn.failures")) or 0
    core.set_map("{maps.FAILURES}", txn:get_var("txn.failure"), tostring(count + 1))
    return true
end)
"""

# Without a daemon, HAProxy learns of no new task. Clients try another node only if it has no port.
_EXIT_IF_USELESS = f"""
local daemon = Map.new("{maps.DAEMON}", Map._str)

local function has_lost_all_tasks()
    local has_lost = false
    for name, backend in pairs(core.backends) do
        if name:match("^r%d+$") then
            local stats = backend:get_stats()
            if stats.act > 0 then return false end
            has_lost = has_lost or stats.chkdown > 0
        end
    end
    return has_lost
end

if core.thread == 1 then
    core.register_task(function()
        while true do
            core.sleep({ORPHAN_SECONDS})
            local is_orphan = daemon:lookup("{maps.SEEN}") == "0" and core.get_info().Stopping == 0
            if is_orphan and has_lost_all_tasks() then os.exit(1) end
            core.set_map("{maps.DAEMON}", "{maps.SEEN}", "0")
        end
    end)
end
"""

BREAK_RULES = (".if version_before(2.8)", "filter lua.break", ".endif")
"""Makes a frontend's HTTP/2 client fail if its response breaks off."""
RESPOND_RULES = ("filter lua.respond", "http-after-response set-var(txn.answered) bool(1)")
"""Makes a backend answer every request, with 502 if nothing else does."""

TEXT = _ALWAYS_RESPOND + _SHOW_BREAK + _COUNT_FAILURE + _EXIT_IF_USELESS + forwardauth.SCRIPT
