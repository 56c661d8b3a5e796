"""LangGraph: a graph that resumes from its checkpoints, and a store with vector search."""

import operator
from collections.abc import Sequence
from functools import partial
from typing import Annotated, TypedDict

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt
from rounds import DIMENSIONS, REDIS_URL, embed, expect, run


class State(TypedDict):
    steps: Annotated[list[str], operator.add]


def draft(state: State) -> State:
    return {"steps": [f"draft of {state['steps'][-1]}"]}


def review(state: State) -> State:
    return {"steps": [interrupt(state["steps"][-1])]}


def embed_all(texts: Sequence[str]) -> list[list[float]]:
    return [embed(text) for text in texts]


def converse(saver: RedisSaver, number: int) -> None:
    builder = StateGraph(State).add_sequence([draft, review]).add_edge(START, "draft")
    graph = builder.compile(checkpointer=saver)
    thread = f"thread-{number}"
    config: RunnableConfig = {"configurable": {"thread_id": thread}}
    paused = graph.invoke({"steps": ["letter"]}, config)
    expect([question.value for question in paused["__interrupt__"]], ["draft of letter"])
    expect(graph.get_state(config).next, ("review",))
    expect(graph.invoke(Command(resume="approved"), config), {"steps": ["letter", "draft of letter", "approved"]})

    history = list(graph.get_state_history(config))
    expect([len(state.values["steps"]) for state in history], [3, 2, 1, 0])
    expect(graph.get_state(history[2].config).values, {"steps": ["letter"]})
    expect([found.metadata["step"] for found in saver.list(config, filter={"source": "input"})], [-1])
    # The previous thread has outlived a round, and perhaps a leader.
    if number:
        previous: RunnableConfig = {"configurable": {"thread_id": f"thread-{number - 1}"}}
        expect(len(list(saver.list(previous))), len(history))
        saver.delete_thread(f"thread-{number - 1}")
        expect(list(saver.list(previous)), [])


def remember(store: RedisStore, number: int) -> None:
    user = ("memories", f"user{number}")
    store.put(user, "drink", {"text": "likes coffee", "kind": "taste"})
    store.put(user, "travel", {"text": "takes the train", "kind": "habit"})
    store.put(user, "hobby", {"text": "has no time", "kind": "habit"})
    # The store finds a key by searching, so a stale index would keep both values.
    store.put(user, "hobby", {"text": "digs the garden", "kind": "habit"})
    expect(sorted(item.key for item in store.search(user)), ["drink", "hobby", "travel"])
    expect([item.key for item in store.search(user, filter={"kind": "taste"})], ["drink"])
    expect([item.value["text"] for item in store.search(user, query="garden tools", limit=1)], ["digs the garden"])
    expect(store.list_namespaces(prefix=("memories",)), [user])
    for key in ("drink", "hobby", "travel"):
        store.delete(user, key)
    expect(store.search(user, query="coffee"), [])

    visits = store.get(("counters",), "visits")
    expect(visits.value["count"] if visits else 0, number)
    store.put(("counters",), "visits", {"count": number + 1}, index=False)


def one_round(saver: RedisSaver, store: RedisStore, number: int) -> None:
    converse(saver, number)
    remember(store, number)


def main() -> None:
    with (
        RedisSaver.from_conn_string(REDIS_URL) as saver,
        RedisStore.from_conn_string(
            REDIS_URL, index={"dims": DIMENSIONS, "embed": embed_all, "fields": ["text"]}
        ) as store,
    ):
        saver.setup()
        store.setup()
        run(partial(one_round, saver, store))


main()
