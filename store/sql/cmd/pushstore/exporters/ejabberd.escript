#!/usr/bin/env escript
%% This script prints the registrations of ejabberd's mod_push for "pushstore
%% import". It reads a dump of the Mnesia table (include/mod_push.hrl).
%%
%%   ejabberdctl dump_table /var/lib/ejabberd/push.dump push_session
%%   escript export.escript /var/lib/ejabberd/push.dump > push.csv
%%
%% "ejabberdctl export2sql" is no alternative. In ejabberd 23.01 it fails
%% without mod_muc, and waits for an SQL server.
-mode(compile).

%% The dump and the output are bytes, so that UTF-8 passes unchanged.
main([Dump]) ->
    {ok, In} = file:open(Dump, [read, {encoding, latin1}]),
    {ok, {tables, _}} = io:read(In, ''),
    Rows = rows(In),
    ok = io:setopts([{encoding, latin1}]),
    ok = file:write(standard_io, ["account,service,node,enabled,options\n" | Rows]).

rows(In) ->
    case io:read(In, '') of
        eof ->
            [];
        {ok, {push_session, {User, Host}, {Mega, Seconds, _}, Service, Node, Form}} ->
            Enabled = integer_to_list(Mega * 1000000 + Seconds),
            Cells = [[User, $@, Host], jid(Service), Node, Enabled, xml(Form)],
            Quoted = [[$", replace(C, [{$", "\"\""}]), $"] || C <- Cells],
            [lists:join($,, Quoted), $\n | rows(In)]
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
