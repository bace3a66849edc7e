-- This module prints the registrations of Prosody's mod_cloud_notify for
-- "pushstore import". It reads any storage, and changes no registration.
--
--   prosodyctl mod_push_export HOST... > push.csv

module:set_global();

local storagemanager = require "core.storagemanager";
local st = require "util.stanza";

-- options returns the children of the <enable/> that a client has sent. The
-- fields of r are those of mod_cloud_notify, mod_cloud_notify_encrypted and
-- mod_cloud_notify_filters.
local function options(r)
	local enable = st.stanza("enable");
	if r.options then
		enable:add_child(st.deserialize(r.options));
	end
	if r.encryption then
		enable:text_tag("encrypt", r.encryption.key_base64,
			{ xmlns = "tigase:push:encrypt:0", alg = r.encryption.algorithm });
		-- Prosody does not store these two, but applies them without a request.
		enable:tag("jingle", { xmlns = "tigase:push:jingle:0" }):up();
		enable:tag("priority", { xmlns = "tigase:push:priority:0" }):up();
	end
	if r.filter_unknown then
		enable:tag("ignore-unknown", { xmlns = "tigase:push:filter:ignore-unknown:0" }):up();
	end
	if r.muted_jids then
		enable:tag("muted", { xmlns = "tigase:push:filter:muted:0" });
		for jid in pairs(r.muted_jids) do
			enable:tag("item", { jid = jid }):up();
		end
		enable:up();
	end
	if r.groupchat_rules then
		enable:tag("groupchat", { xmlns = "tigase:push:filter:groupchat:0" });
		for jid, rule in pairs(r.groupchat_rules) do
			enable:tag("room", { jid = jid, allow = rule.when, nick = rule.nick }):up();
		end
		enable:up();
	end
	local xml = "";
	for _, child in ipairs(enable.tags) do
		xml = xml .. tostring(child);
	end
	return xml;
end

-- encode returns a value as it is, or in hex if it is risky. A value is risky if
-- a formula could begin at its start or after any separator, or if the import
-- could take it for a rounded number, or lose one of its characters. So is a
-- number that a spreadsheet would round, or whose leading zero it would drop.
local function encode(value)
	local isRisky = ("," .. value):find("[ ,;|][^A-Za-z0-9<]") or value:find("%c")
		or value:find("E%+") or value:find(" $")
		or value:find("^%d+$") and (#value >= 12 or value:find("^0%d"));
	if not isRisky then
		return value;
	end
	return "~" .. value:gsub(".", function (c) return ("%02X"):format(c:byte()); end);
end

local function row(cells)
	for i, cell in ipairs(cells) do
		cells[i] = '"' .. encode(cell):gsub('"', '""') .. '"';
	end
	return table.concat(cells, ",") .. ",2";
end

local function export(host, rows)
	assert(prosody.hosts[host], "the configuration has no such host");
	storagemanager.initialize_host(host);
	local store = assert(storagemanager.open(host, "cloud_notify"));
	for user in assert(store.users, "the storage cannot list its users")(store) do
		local registrations, err = store:get(user);
		assert(not err, err);
		for _, r in pairs(registrations or {}) do
			local client, resource = r.client_id or "", r.resource or "";
			-- A Snikket server stores its app's resource as the client ID
			-- (mod_snikket_client_id). The app for iOS sends no ID.
			if client:find("^Snikket%.") then
				client, resource = "", client;
			end
			table.insert(rows, row {
				user .. "@" .. host, r.jid, r.node or "", client, resource,
				r.timestamp and ("%d"):format(r.timestamp) or "", options(r),
			});
		end
	end
end

-- Prosody logs to standard output. So print the rows last, and only if all
-- were read.
function module.command(hosts)
	if #hosts == 0 then
		io.stderr:write("usage: prosodyctl mod_push_export HOST... > push.csv\n");
		return 2;
	end
	local rows = { "account,service,node,client,resource,enabled,options,pushstore_format" };
	for _, host in ipairs(hosts) do
		local ok, err = pcall(export, host, rows);
		if not ok then
			io.stderr:write(host, ": ", tostring(err), "\n");
			return 1;
		end
	end
	print(table.concat(rows, "\n"));
	return 0;
end
