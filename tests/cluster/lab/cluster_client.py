"""A cluster's client. It runs on a node, because the drivers are there.

cluster_client.py write KIND PASSWORD_FILE HOST...    writes ten numbers a second; prints "TIME NUMBER" for each that is acknowledged
cluster_client.py read KIND PASSWORD_FILE HOST...     prints the numbers that the cluster has
"""

from __future__ import annotations

import itertools
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

Session = tuple[Callable[[int], object], Callable[[], Iterable[int]]]


def sql_session(cursor: Any) -> Session:  # noqa: ANN401 (each driver has its own type)
    def read() -> list[int]:
        cursor.execute("select n from numbers")
        return [row[0] for row in cursor.fetchall()]

    return lambda number: cursor.execute("insert into numbers values (%s)", [number]), read


def patroni(hosts: list[str], password: str) -> Session:
    import psycopg2

    limits = {"connect_timeout": 2, "tcp_user_timeout": 3000}
    link = psycopg2.connect(host=",".join(hosts), user="postgres", password=password, target_session_attrs="read-write", **limits)
    link.autocommit = True
    return sql_session(link.cursor())


def galera(hosts: list[str], password: str) -> Session:
    import pymysql

    limits = {"connect_timeout": 1, "read_timeout": 10, "write_timeout": 10}
    return sql_session(pymysql.connect(host=hosts[0], user="app", password=password, database="shop", autocommit=True, **limits).cursor())


def rabbitmq(hosts: list[str], password: str) -> Session:
    import pika

    login = pika.PlainCredentials("app", password)
    channel = pika.BlockingConnection(pika.ConnectionParameters(hosts[0], credentials=login, socket_timeout=1, heartbeat=10)).channel()
    channel.queue_declare("numbers", durable=True, arguments={"x-queue-type": "quorum"})
    channel.confirm_delivery()

    def read() -> Iterator[int]:
        # Nothing is acknowledged, so the messages stay in the queue.
        while body := channel.basic_get("numbers")[2]:
            yield int(body)

    return lambda number: channel.basic_publish("", "numbers", str(number).encode(), mandatory=True), read


def redis_sentinel(hosts: list[str], password: str) -> Session:
    from redis.sentinel import Sentinel

    sentinels = Sentinel([(host, 26379) for host in hosts], sentinel_kwargs={"socket_timeout": 1})
    master = sentinels.master_for("shop", password=password, socket_timeout=5)
    return lambda number: master.sadd("numbers", number), lambda: map(int, master.smembers("numbers"))


def write(connect: Callable[[list[str]], Session], hosts: list[str]) -> None:
    session = None
    for number in itertools.count(int(time.time() * 10)):
        began = time.monotonic()
        try:
            session = session or connect(hosts)
            session[0](number)
            print(f"{time.monotonic():.3f} {number}", flush=True)
        except Exception as error:  # each driver has its own
            print(f"{hosts[0]}: {error!r}", file=sys.stderr)
            session, hosts = None, [*hosts[1:], hosts[0]]
        time.sleep(max(0.0, began + 0.1 - time.monotonic()))


def main() -> None:
    verb, kind, password_file, *hosts = sys.argv[1:]
    driver = {"patroni": patroni, "galera": galera, "rabbitmq": rabbitmq, "redis-sentinel": redis_sentinel}[kind]
    password = Path(password_file).read_text(encoding="utf-8")
    if verb == "write":
        write(lambda hosts: driver(hosts, password), hosts)
    else:
        print(*driver(hosts, password)[1](), sep="\n")


if __name__ == "__main__":
    main()
