"""redis-om: models in hashes and in JSON, which are found, sorted, counted, changed and deleted."""

import os

from redis_om import EmbeddedJsonModel, Field, FindQuery, HashModel, JsonModel, Migrator
from rounds import REDIS_URL, expect, run

# Without this variable, the library would connect to the default port.
expect(os.environ.get("REDIS_OM_URL"), REDIS_URL)


class Customer(HashModel, index=True):
    name: str = Field(index=True)
    email: str = Field(index=True)
    age: int = Field(index=True, sortable=True)
    bio: str = Field(index=True, full_text_search=True)


class Address(EmbeddedJsonModel, index=True):
    city: str = Field(index=True)


class Order(JsonModel, index=True):
    number: int = Field(index=True, sortable=True)
    labels: list[str] = Field(index=True)
    note: str = Field(index=True, full_text_search=True)
    address: Address


def names(query: FindQuery) -> list[str]:
    return [customer.name for customer in query.sort_by("age").all()]


def customers() -> None:
    Customer(name="Ann", email="ann@example.com", age=38, bio="Runs a coffee shop").save()
    Customer(name="Bob", email="bob@example.org", age=25, bio="Likes running and trains").save()
    Customer(name="Anton", email="anton@example.com", age=61, bio="Keeps a garden").save()
    expect(names(Customer.find()), ["Bob", "Ann", "Anton"])
    expect(names(Customer.find(Customer.email == "bob@example.org")), ["Bob"])
    expect(names(Customer.find((Customer.age > 30) & (Customer.name != "Ann"))), ["Anton"])
    expect(names(Customer.find((Customer.age < 30) | (Customer.name == "Anton"))), ["Bob", "Anton"])
    expect(names(Customer.find(Customer.name.startswith("An"))), ["Ann", "Anton"])
    expect(names(Customer.find(Customer.bio % "run")), ["Bob", "Ann"])
    Customer.find(Customer.name == "Bob").first().update(age=70)
    expect(Customer.find(Customer.age >= 61).count(), 2)
    Customer.find().delete()
    expect(Customer.find().count(), 0)


def orders(number: int) -> None:
    """Adds an order to those of the earlier rounds."""
    city, labels = ("Oslo", ["gift", "urgent"]) if number % 2 else ("New York", ["plain"])
    Order(number=number, labels=labels, note=f"Deliver parcel{number} to the door", address=Address(city=city)).save()
    expect(Order.find().count(), number + 1)
    expect(Order.find().sort_by("-number").first().address.city, city)
    expect(Order.find(Order.labels << ["gift"]).count(), (number + 1) // 2)
    expect([order.number for order in Order.find(Order.note % f"parcel{number}").all()], [number])
    in_new_york = Order.find(Order.address.city == "New York").sort_by("number").all()
    expect([order.number for order in in_new_york], list(range(0, number + 1, 2)))


def one_round(number: int) -> None:
    customers()
    orders(number)


Migrator().run()
run(one_round)
