"""`x-jms-topic` with selectors in the form that RabbitMQ's JMS client sends."""

import argparse
from functools import partial

import scenario
from quorum_queue import Queues, refused

MESSAGES = {
    "a": {"n": 1, "s": "red", "b": True},
    "b": {"n": 5, "s": "r_d", "b": False},
    "c": {"n": 1 << 40, "s": 'grün "x"'},
    "d": None,
}
N, S, B = (f"{{'ident',<<\"{name}\">>}}" for name in "nsb")
# Each selector with the messages that it selects.
SELECTORS = {
    "'true'": "abcd",
    "'false'": "",
    B: "a",
    f"{{'not',{B}}}": "b",
    f"{{'=',{B},'false'}}": "b",
    f"{{'=',{N},5.0}}": "b",
    f"{{'<>',{N},5}}": "ac",
    f"{{'>',{N},1.0E10}}": "c",
    f"{{'<',{{'-',{N}}},{{'-',1}}}}": "bc",
    f"{{'>=',{{'+',{{'*',{N},2}},1}},11}}": "bc",
    f"{{'<=',{{'-',{N},1}},{{'+',0}}}}": "a",
    f"{{'=',{{'/',{N},2}},2.5}}": "b",
    f"{{'between',{N},1,5}}": "ab",
    f"{{'not_between',{N},2,5}}": "ac",
    f"{{'is_null',{B}}}": "cd",
    f"{{'not_null',{B}}}": "ab",
    f"{{'or',{B},{{'>',{N},5}}}}": "ac",
    f"{{'not',{{'and',{B},{{'<',{N},6}}}}}}": "bc",
    f'{{\'=\',{S},<<"grün \\"x\\"">>}}': "c",
    f'{{\'in\',{S},[<<"red">>,<<"blue">>]}}': "a",
    f"{{'not_in',{S},[<<\"red\">>]}}": "bc",
    f"{{'like',{S},<<\"r_d\">>,'no_escape'}}": "ab",
    f'{{\'like\',{S},<<"r!_%">>,<<"!">>}}': "b",
    f"{{'not_like',{S},<<\"%d\">>,'no_escape'}}": "c",
    "{'or','false'," * 200 + B + "}" * 200: "a",
}


def selecting(term: str) -> dict[str, str]:
    return {"rjms_erlang_selector": f"{term}.", "rjms_version": "3.4.0"}


def body(run: scenario.Scenario) -> None:
    q = Queues(run)
    exchange = q.exchange("selectors", "x-jms-topic")
    q.channel.exchange_bind(exchange, "amq.topic", exchange)
    queues = {term: q.channel.queue_declare("", exclusive=True).method.queue for term in SELECTORS}
    for term, queue in queues.items():
        q.channel.queue_bind(queue, exchange, "any key", selecting(term))
    for text, headers in MESSAGES.items():
        q.publish(exchange, text, "amq.topic", headers=headers)
    for term, queue in queues.items():
        run.equal(term[:80], "".join(q.drain(queue)), SELECTORS[term])
    q.channel.queue_unbind(queues[B], exchange, "any key", selecting(B))
    q.publish("", "a", exchange, headers=MESSAGES["a"])
    run.equal("an unbind removes one selector", [q.drain(queues[term]) for term in (B, "'true'")], [[], ["a"]])
    if not run.options.rabbitmq:
        for invalid in (None, selecting("n > 1"), selecting("{'xor',1,2}"), selecting("{" * 10_000)):
            refused(run, "an invalid selector", 406, partial(q.connection.channel().queue_bind, queues[B], exchange, "", invalid))


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rabbitmq", action="store_true", help="leave out what RabbitMQ does differently")


if __name__ == "__main__":
    scenario.run("jms_topic", body, arguments)
