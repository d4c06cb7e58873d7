"""Forward authentication: a script asks a service whether to admit each request. Pure.

The script sends its question to a frontend of HAProxy itself. That balances the service's tasks
like those of any route, and has validated the response before the script reads it.

Source: the protocol is that of Traefik's ForwardAuth; HAProxy's doc/lua-api/index.rst.
"""

from __future__ import annotations

from proto.routing.forwardauth import AUTH_SECONDS_MAX, IDENTITY_PREFIXES, parse_auth_address
from proto.routing.proxy import ProxyRoute
from worker.proxy import maps
from worker.proxy.rules import HEADER_BYTES_MAX, HOST
from worker.proxy.target import authenticator_name

SOCKET = "auth.sock"
_FAILED = "Service Unavailable: the authentication service of this route has failed"
_SERVICE_HEADER = "x-forwarded-authenticator"

_CONSTANTS = f"""
local IDENTITY_PREFIXES = {{{", ".join(f'"{prefix}"' for prefix in IDENTITY_PREFIXES)}}}
local AUTH_SOCKET, SERVICE_HEADER = "unix@/{SOCKET}", "{_SERVICE_HEADER}"
local SILENCE_SECONDS_MAX, REPLY_BYTES_MAX = {3 * AUTH_SECONDS_MAX}, {HEADER_BYTES_MAX}
"""

SCRIPT = (
    _CONSTANTS
    + r"""
local FRAMING = {
    connection = true, ["content-length"] = true, expect = true, ["keep-alive"] = true,
    te = true, trailer = true, ["transfer-encoding"] = true, upgrade = true,
}

-- CGI, PHP and WSGI servers read other punctuation in a name as a hyphen.
local function is_identity(name)
    local plain = name:gsub("%W", "-")
    for _, prefix in ipairs(IDENTITY_PREFIXES) do
        if plain:sub(1, #prefix) == prefix then return true end
    end
    return false
end

local function build_question(txn, service, path)
    local headers = txn.http:req_get_headers()
    -- The service must judge the host that chose the route, however the client has spelled it.
    local host = txn:get_var("req.host") .. (headers.host[0]:match(":%d+$") or "")
    headers.host, headers["x-forwarded-host"] = {[0] = host}, {[0] = host}
    headers["x-forwarded-method"] = {[0] = txn.sf:method()}
    headers["x-forwarded-uri"] = {[0] = txn:get_var("req.uri")}
    headers[SERVICE_HEADER] = {[0] = service}
    local lines = {"GET " .. path .. " HTTP/1.1", "connection: close"}
    for name, values in pairs(headers) do
        -- Some services prefer nginx's X-Original-URL to the headers above.
        if not (FRAMING[name] or name:find("^x%Woriginal%W")) then
            for i = 0, #values do lines[#lines + 1] = name .. ": " .. values[i] end
        end
    end
    return table.concat(lines, "\r\n") .. "\r\n\r\n"
end

-- Returns the status, the headers and their size; nothing if they are incomplete.
local function read_head(socket)
    local status = tonumber((socket:receive("*l") or ""):match("^HTTP/1%.%d (%d%d%d)") or "")
    local headers, size = {}, 0
    while status do
        local line = socket:receive("*l")
        if line == "" then return status, headers, size end
        local name, value = (line or ""):match("^([^:]+): ?(.*)$")
        if not name then return end
        name, size = name:lower(), size + #line
        headers[name] = headers[name] or {}
        table.insert(headers[name], value)
    end
end

-- Returns nothing if the body is incomplete or too large.
local function read_body(socket, headers, room)
    if not headers["transfer-encoding"] then
        local length = headers["content-length"] and tonumber(headers["content-length"][1])
        if length == 0 or room <= 0 then return end
        local body = socket:receive(math.min(length or room, room))
        return body and #body < room and #body == (length or #body) and body or nil
    end
    local chunks = {}
    while true do
        local length = tonumber(socket:receive("*l") or "", 16)
        if length == 0 then return table.concat(chunks) end
        local chunk = length and length < room and socket:receive(length + 2)
        if not chunk then return end
        chunks[#chunks + 1], room = chunk:sub(1, length), room - length
    end
end

local function admit(txn, headers)
    for name, values in pairs(headers) do
        if is_identity(name) or name == "authorization" then
            local value = table.concat(values, ",")
            txn.http:req_set_header(name, value)
            -- HAProxy silently leaves out a header for which it has no room.
            if txn.sf:req_fhdr(name) ~= value then return end
        end
    end
    if headers["set-cookie"] then
        txn:set_var("txn.auth_cookies", table.concat(headers["set-cookie"], "\n"))
    end
    txn:set_var("req.admitted", true)
end

core.register_action("forward_auth", {"http-req"}, function(txn, service, path)
    local socket, status, headers, size, body = core.tcp()
    socket:settimeout(SILENCE_SECONDS_MAX)
    if socket:connect(AUTH_SOCKET) and socket:send(build_question(txn, service, path)) then
        repeat status, headers, size = read_head(socket) until not status or status >= 200
    end
    local is_refused = status and status >= 300 and status < 500
    if is_refused then body = read_body(socket, headers, REPLY_BYTES_MAX - size) end
    socket:close()
    if is_refused then
        for name in pairs(FRAMING) do headers[name] = nil end
        if not body then headers["content-encoding"] = nil end
        txn:done({status = status, headers = headers, body = body})
    elseif status and status < 300 then
        admit(txn, headers)
    end
end, 2)

core.register_action("remove_identity", {"http-req"}, function(txn)
    for name in pairs(txn.http:req_get_headers()) do
        if is_identity(name) then txn.http:req_del_header(name) end
    end
    txn:set_var("req.anonymous", true)
end)

core.register_action("add_auth_cookies", {"http-res"}, function(txn)
    for cookie in txn:get_var("txn.auth_cookies"):gmatch("[^\n]+") do
        txn.http:res_add_header("set-cookie", cookie)
    end
end)
"""
)

FRONTEND_RULES = (
    "http-request set-log-level silent",
    f"http-request set-var(txn.route) req.fhdr({_SERVICE_HEADER}),map_str({maps.HOSTS})",
    f"http-request del-header {_SERVICE_HEADER}",
    "use_backend %[var(txn.route),field(1,:)]",
)
"""The rules of the frontend that takes the script's questions."""


def render_rules(route: ProxyRoute) -> list[str]:
    """Return the rules of a route's backend. HAProxy goes on after a script has failed."""
    if not route.options.forward_auth:
        return []
    refusal = "http-request deny deny_status 503"
    if not route.page:
        refusal += f' content-type text/plain string "503 {_FAILED}\\n"'
    if route.authenticator is None:
        return [refusal]
    path = parse_auth_address(route.options.forward_auth).path
    return [
        f"http-request set-var(req.host) {HOST}",
        f"http-request lua.forward_auth {authenticator_name(route.authenticator)} {path}",
        f"{refusal} unless {{ var(req.admitted) -m bool }}",
        "http-response lua.add_auth_cookies if { var(txn.auth_cookies) -m found }",
    ]
