"""langchain-redis: a vector store with filters, and the history of a chat."""

from langchain_core.documents import Document
from langchain_core.embeddings import Embeddings
from langchain_redis import RedisChatMessageHistory, RedisConfig, RedisVectorStore
from redisvl.query.filter import Num, Tag, Text
from rounds import REDIS_URL, embed, expect, run

NOTES = [("brew the coffee", "ann"), ("coffee on the train", "bob"), ("water the garden", "bob")]


class TopicEmbeddings(Embeddings):
    def embed_documents(self, texts: list[str]) -> list[list[float]]:
        return [embed(text) for text in texts]

    def embed_query(self, text: str) -> list[float]:
        return embed(text)


METADATA = [{"name": "author", "type": "tag"}, {"name": "round", "type": "numeric"}]
store = RedisVectorStore(
    TopicEmbeddings(), RedisConfig(index_name="notes", redis_url=REDIS_URL, metadata_schema=METADATA)
)
# With RESP3, the default of redis-py 8, this class takes a map in the reply to FT.INFO for a list.
diary = RedisChatMessageHistory("diary", redis_url=REDIS_URL, protocol=2)


def texts(documents: list[Document]) -> list[str]:
    return [document.page_content for document in documents]


def search(number: int) -> None:
    brew, ride, water = (text for text, _ in NOTES)
    documents = [Document(text, metadata={"author": author, "round": number}) for text, author in NOTES]
    ids = [f"{number}-{place}" for place in range(len(NOTES))]
    store.add_documents(documents, ids=ids)
    expect(texts(store.similarity_search("coffee", k=2)), [brew, ride])
    expect(
        texts(store.similarity_search("coffee", filter=(Tag("author") == "bob") & (Num("round") == number))),
        [ride, water],
    )
    expect(texts(store.similarity_search("coffee", filter=Text("text") % "watering")), [water])
    [(nearest, distance)] = store.similarity_search_with_score("garden", k=1)
    expect((nearest.page_content, nearest.metadata["author"], round(distance, 3)), (water, "bob", 0))
    expect(texts(store.max_marginal_relevance_search("coffee coffee", k=2, lambda_mult=0.1)), [brew, water])
    expect(texts(store.get_by_ids(ids[:1])), [brew])
    store.delete(ids)
    expect(store.similarity_search("coffee"), [])


def chat(number: int) -> None:
    history = RedisChatMessageHistory(f"session-{number}", redis_client=diary.redis_client)
    history.add_user_message("When does the train leave?")
    history.add_ai_message("At noon.")
    expect([message.type for message in history.messages], ["human", "ai"])
    expect([found["content"] for found in history.search_messages("noon")], ["At noon."])
    history.clear()
    expect(history.messages, [])

    diary.add_user_message(f"day {number}")
    expect([message.content for message in diary.messages], [f"day {day}" for day in range(number + 1)])


def one_round(number: int) -> None:
    search(number)
    chat(number)


run(one_round)
