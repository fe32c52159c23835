"""Retained messages."""

from mqtt.case import Case, Paho, equal


def retained(client: Paho, name: str, **options: int) -> list[str]:
    """The topics that a subscription gets before a live message."""
    client.subscribe("$end")
    client.subscribe(name, **options)
    client.publish("$end")
    return sorted(iter(lambda: client.get().topic, "$end"))


def test_wildcards_find_them_on_any_node(case: Case) -> None:
    publisher, deep = case.paho(node=0), "a/b/c/d/e/f"
    for topic in ["a", "a/", "a/b", deep, f"{deep}/g", "/a", "$x/a"]:
        publisher.publish(topic, retain=True)
    for client in [case.paho(node=2), case.paho("c", persistent=True)]:
        equal(retained(client, "a/#"), ["a", "a/", "a/b", deep, f"{deep}/g"])
        equal(retained(client, f"{deep}/#"), [deep, f"{deep}/g"])
        equal(retained(client, "+/+"), ["/a", "a/", "a/b"])
        equal(retained(client, "$share/g/a"), [])
    publisher.publish("a/b", "", retain=True)
    equal(retained(case.paho(node=2), "a/+/#"), ["a/", deep, f"{deep}/g"])


def test_more_than_a_window_or_a_buffer_of_them_arrive(case: Case) -> None:
    client = case.paho()
    for number in range(40):
        client.publish(f"t/{number}", bytes(20_000), qos=number % 3, retain=True)
    equal(len(retained(client, "t/+")), 40)


def test_subscription_options_apply(case: Case) -> None:
    client = case.paho()
    client.publish("t", retain=True, ContentType="text/plain")
    equal([retained(client, "t", retainHandling=handling) for handling in [2, 1, 1, 0, 0]], [[], ["t"], [], ["t"], ["t"]])
    for as_published in [False, True]:
        client.subscribe("t", retainAsPublished=as_published)
        client.publish("t", retain=True, ContentType="text/plain")
        stored, live = client.get(), client.get()
        equal((stored.retain, stored.properties.ContentType, live.retain), (True, "text/plain", as_published))
