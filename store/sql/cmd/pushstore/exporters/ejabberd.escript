#!/usr/bin/env escript
%% This script prints the registrations of ejabberd's mod_push for "pushstore
%% import". It reads the Mnesia table (include/mod_push.hrl) of a server that is
%% stopped, and does not change it.
%%
%%   escript export.escript /var/lib/ejabberd/push_session.DAT > push.csv
%%
%% "ejabberdctl export2sql" is no alternative. In ejabberd 23.01 it fails
%% without mod_muc, and waits for an SQL server.
-mode(compile).

%% The input and the output are bytes, so that UTF-8 passes unchanged.
main([File]) ->
    Sessions = case dets:is_dets_file(File) of
        true -> read_table(File);
        false -> fail([File, " is not a table of Mnesia. Name the file push_session.DAT."]);
        {error, _} -> fail([File, " cannot be read"])
    end,
    ok = io:setopts([{encoding, latin1}]),
    Rows = [row(S) || S <- Sessions],
    Header = "account,service,node,enabled,options,pushstore_format\n",
    ok = file:write(standard_io, [Header | Rows]).

fail(Text) ->
    io:format(standard_error, "~ts~n", [Text]),
    halt(1).

%% Mnesia keeps this table in a file of dets (src/mod_push_mnesia.erl).
read_table(File) ->
    case dets:open_file(table, [{file, File}, {access, read}, {type, bag}, {keypos, 2}]) of
        {ok, Table} ->
            dets:foldl(fun(S, All) -> [S | All] end, [], Table);
        {error, {not_closed, _}} ->
            fail("The table is not closed. Stop ejabberd; if it was killed, start and stop it.")
    end.

row({push_session, {User, Host}, {Mega, Seconds, _}, Service, Node, Form}) ->
    Enabled = integer_to_list(Mega * 1000000 + Seconds),
    Cells = [[User, $@, Host], jid(Service), Node, Enabled, xml(Form)],
    Quoted = [[$", replace(encode(C), [{$", "\"\""}]), $"] || C <- Cells],
    [lists:join($,, Quoted), ",2\n"].

%% This returns a value as it is, or in hex if it is risky. A value is risky if a
%% formula could begin at its start or after any separator, or if the import
%% could take it for a rounded number, or lose one of its characters. So is a
%% number that a spreadsheet would round, or whose leading zero it would drop.
encode(Value) ->
    Risky = "[ ,;|][^A-Za-z0-9<]|[\\x01-\\x1f]|E\\+| $|^,(0[0-9]+|[0-9]{12,})$",
    case re:run([",", Value], Risky) of
        nomatch -> Value;
        _ -> [$~ | [io_lib:format("~2.16.0B", [B]) || <<B>> <= iolist_to_binary(Value)]]
    end.

jid({User, Host, Resource}) ->
    [[[User, $@] || User /= <<>>], Host, [[$/, Resource] || Resource /= <<>>]].

xml(undefined) ->
    [];
xml({xmlcdata, Text}) ->
    replace(Text, [{$&, "&amp;"}, {$<, "&lt;"}, {$>, "&gt;"}, {$', "&apos;"}, {$\r, "&#13;"}]);
xml({xmlel, Name, Attributes, Children}) ->
    [$<, Name, [[" ", K, "='", xml({xmlcdata, V}), "'"] || {K, V} <- Attributes], $>,
     [xml(C) || C <- Children], "</", Name, $>].

replace(Text, Pairs) ->
    [proplists:get_value(B, Pairs, B) || <<B>> <= iolist_to_binary(Text)].
