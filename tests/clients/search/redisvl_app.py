"""redisvl: an index is created, loaded, queried in each way, opened again and deleted in every round."""

from array import array

from redis.commands.search import reducers
from redis.commands.search.aggregation import AggregateRequest
from redisvl.index import SearchIndex
from redisvl.query import (
    AggregateHybridQuery,
    CountQuery,
    FilterQuery,
    HybridQuery,
    TextQuery,
    VectorQuery,
    VectorRangeQuery,
)
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text
from redisvl.redis.connection import RedisConnectionFactory
from rounds import DIMENSIONS, REDIS_URL, embed, expect, run

PRODUCTS = [
    ("grinder", "kitchen", 40, "grinds coffee beans", "13.40,52.52"),
    ("flask", "travel", 15, "keeps coffee hot on the train", "13.41,52.51"),
    ("pillow", "travel", 25, "for sleeping on a night train", "2.35,48.85"),
    ("spade", "outdoor", 30, "digs the garden", "-0.12,51.50"),
]

client = RedisConnectionFactory.get_redis_connection(REDIS_URL)


def create(number: int) -> SearchIndex:
    """Creates the index over hashes or JSON, with each kind of vector index in turn."""
    storage, algorithm = ("hash", "json")[number % 2], ("flat", "hnsw")[number // 2 % 2]
    vector = {"dims": DIMENSIONS, "algorithm": algorithm, "distance_metric": "cosine", "datatype": "float32"}
    fields = [
        {"name": "name", "type": "tag"},
        {"name": "category", "type": "tag"},
        {"name": "price", "type": "numeric", "attrs": {"sortable": True}},
        {"name": "about", "type": "text"},
        {"name": "shop", "type": "geo"},
        {"name": "vector", "type": "vector", "attrs": vector},
    ]
    schema = {"index": {"name": "products", "prefix": "product", "storage_type": storage}, "fields": fields}
    index = SearchIndex.from_dict(schema, redis_client=client)
    index.create()
    rows = []
    for name, category, price, about, shop in PRODUCTS:
        encoded = array("f", embed(about)).tobytes() if storage == "hash" else embed(about)
        rows.append(
            {"name": name, "category": category, "price": price, "about": about, "shop": shop, "vector": encoded}
        )
    index.load(rows, id_field="name")
    return index


def query(index: SearchIndex) -> None:
    def names(request: object) -> list[str]:
        return [row["name"] for row in index.query(request)]

    def by_price(condition: object) -> list[str]:
        return names(FilterQuery(condition, return_fields=["name"]).sort_by("price"))

    coffee, travel = embed("coffee"), Tag("category") == "travel"
    expect(names(VectorQuery(coffee, "vector", ["name"], num_results=2)), ["grinder", "flask"])
    expect(names(VectorQuery(coffee, "vector", ["name"], filter_expression=travel)), ["flask", "pillow"])
    expect(names(VectorRangeQuery(coffee, "vector", ["name"], distance_threshold=0.1)), ["grinder"])
    expect(by_price((Num("price") >= 25) & (Tag("category") != "outdoor")), ["pillow", "grinder"])
    expect(by_price(Geo("shop") == GeoRadius(13.4, 52.5, 10, "km")), ["flask", "grinder"])
    expect(by_price(Text("about") % "gard*"), ["spade"])
    expect(index.query(CountQuery(travel)), 2)
    # Each group scores text by its own statistics, so the order of so few documents is open.
    expect(
        sorted(names(TextQuery("sleep bean", "about", return_fields=["name"], stopwords=None))), ["grinder", "pillow"]
    )
    for hybrid in (AggregateHybridQuery, HybridQuery):
        request = hybrid("hot", "about", embed("coffee train"), "vector", return_fields=["name"], stopwords=None)
        expect(names(request)[0], "flask")
    totals = AggregateRequest("*").group_by("@category", reducers.sum("@price").alias("total")).sort_by("@category")
    expect(
        [row[1::2] for row in index.aggregate(totals).rows],
        [[b"kitchen", b"40"], [b"outdoor", b"30"], [b"travel", b"40"]],
    )


def one_round(number: int) -> None:
    index = create(number)
    query(index)

    opened = SearchIndex.from_existing("products", redis_client=client)
    expect(opened.schema.index.storage_type, index.schema.index.storage_type)
    expect(opened.schema.field_names, index.schema.field_names)
    expect(opened.schema.fields["vector"].attrs.dims, DIMENSIONS)
    expect(opened.drop_keys(index.key("spade")), 1)
    expect(opened.query(CountQuery()), len(PRODUCTS) - 1)
    opened.delete(drop=True)
    expect(index.exists(), False)
    expect(client.exists(*(index.key(name) for name, *_ in PRODUCTS)), 0)


run(one_round)
