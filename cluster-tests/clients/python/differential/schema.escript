#!/usr/bin/env escript
%% Prints what the RabbitMQ in ERL_LIBS accepts as configuration, as JSON lines: schema.escript FILE DIRECTORY
%% A key's line has values of one of its types that RabbitMQ's own parser takes. FILE and DIRECTORY serve as paths.

main([File, Directory]) ->
    logger:set_primary_config(level, none),
    Core = filelib:wildcard(os:getenv("ERL_LIBS") ++ "/rabbit-*/priv/schema/*.schema"),
    Plugins = filelib:wildcard(os:getenv("ERL_LIBS") ++ "/*/priv/schema/*.schema") -- Core,
    {_, _, Validators} = cuttlefish_schema:files(Core),
    [keys(cuttlefish_schema:files([Schema]), Validators, [File, Directory]) || Schema <- Core ++ Plugins],
    [print(#{variable => Name}) || Name <- variables()].

keys({Translations, Mappings, OwnValidators}, Validators, Paths) ->
    Schema = {Translations, Mappings, OwnValidators ++ Validators},
    [key(Schema, Mapping, Type, Candidates)
     || Mapping <- Mappings, Type <- cuttlefish_mapping:datatype(Mapping), Candidates <- candidates(Type, Paths)].

key(Schema, Mapping, Type, Candidates) ->
    Key = [case Part of [$$ | _] -> "1"; _ -> Part end || Part <- cuttlefish_mapping:variable(Mapping)],
    Values = [list_to_binary(Value) || Value <- Candidates, is_list(catch cuttlefish_generator:map(Schema, [{Key, Value}]))],
    Free = lists:member(Type, [string, binary, atom, file, directory, tagged_string, tagged_binary]),
    Values =/= [] andalso print(#{key => list_to_binary(string:join(Key, ".")), values => Values, free_text => Free}).

%% Groups of values. A group stands for one way to write the setting, whatever its sensible range is.
candidates({enum, Words}, _) -> [[lists:flatten(io_lib:format("~s", [Word]))] || Word <- Words, is_atom(Word)];
candidates({atom, Word}, _) -> [[atom_to_list(Word)]];
candidates(flag, _) -> [["on"], ["off"]];
candidates(integer, _) -> [["1", "100", "10000", "1048576", "1073741824"]];
candidates(float, _) -> [["0.5", "1.5"]];
candidates(bytesize, _) -> [["64KB", "64MB"]];
candidates({duration, _}, _) -> [["10s"]];
candidates(ip, _) -> [["127.0.0.1:5000"], ["::1:5000"]];
candidates(_, Paths) -> [["text", "127.0.0.1", "https://localhost/", "64MB", "1" | Paths]].

variables() ->
    {ok, {_, [{abstract_code, Code}]}} = beam_lib:chunks(code:which(rabbit_env), [abstract_code]),
    Options = [global, {capture, all_but_first, binary}],
    {match, Names} = re:run(io_lib:format("~p", [Code]), "\"(RABBITMQ_[A-Z_]+)\"", Options),
    lists:usort(lists:append(Names)).

print(Object) -> io:format("~s~n", [json:encode(Object)]).
