"""A value arrives equal, or is refused."""

import json
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, StrEnum
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pandas as pd  # type: ignore[import-untyped]
import pytest
from django.utils.datastructures import MultiValueDict
from django.utils.functional import lazystr
from pydantic import BaseModel, Field, HttpUrl, SecretStr

from althing import Client, InvalidInput, register_type
from althing._codec import decode, encode
from support import TIMEOUT

ID = UUID(int=7)
Planet = Enum("Planet", {"EARTH": (1, 2), "MARS": 4})
Size = StrEnum("Size", "SMALL")


class Point(NamedTuple):
    x: Decimal


@dataclass(frozen=True)
class Price:
    cents: int
    tags: list[Any] = field(default_factory=list)

    def __post_init__(self) -> None:
        object.__setattr__(self, "cents", self.cents * 100)


class Order(BaseModel):
    id: UUID = Field(alias="orderId")
    secret: SecretStr | None = None
    anything: Any = None
    page: HttpUrl | None = None


VALUES: list[Any] = [
    *[ID, Decimal("1.10"), b"\xff", Path("a"), 2**70, date.max, time(1), timedelta(-1, 2, 3)],
    *[datetime.min, datetime.now(UTC), Planet.EARTH, Planet.MARS, Size.SMALL, {(1, ID)}],
    datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1),
    *[Counter("aab"), Point(Decimal(1)), Price(2, [ID, 1, ()]), Order(orderId=ID)],
    Order(orderId=ID, anything=[Order(orderId=ID), datetime.now(ZoneInfo("Asia/Tokyo"))]),
    Order(orderId=ID, page=HttpUrl("https://example.com")),
    *[{"$types": 1}, {"$value": ID}, [ID, ID], {"0": [None, {"each": ID}]}],
]


def test_a_value_travels_to_a_job_and_back(althing_client: Client) -> None:
    with althing_client.jobs("values") as pool:
        returned = [pool.submit(min, [it]).result(TIMEOUT) for it in VALUES]
    assert (returned, repr(returned)) == (VALUES, repr(VALUES))
    assert decode(
        encode(Order(orderId=ID, anything=Order(orderId=ID)))
    ).anything.model_fields_set == {"id"}


def test_other_languages_read_plain_json() -> None:
    assert encode({"args": [1, {"a": None}]}) == '{"args":[1,{"a":null}]}'
    plain = json.loads(encode({"args": [ID, date(2027, 1, 2), Price(1)]}))["args"]
    assert plain == [str(ID), "2027-01-02", {"cents": 100, "tags": []}]


def test_a_value_that_would_change_is_refused() -> None:
    @dataclass
    class Local:
        pass

    models = [Order(orderId=ID, secret=SecretStr("a")), Order(orderId=ID, anything=range(1))]
    for value in [*models, Local(), Price, Price(1, [{1: 2}])]:
        with pytest.raises(TypeError):
            encode(value)
    ring: list[object] = []
    ring.append(ring)
    with pytest.raises(ValueError, match="contains itself"):
        encode(ring)


@pytest.mark.parametrize("name", ["pathlib:Path", "os:getcwd", "this:Price"])
def test_a_message_names_only_a_loaded_class_of_its_kind(name: str) -> None:
    for kind in ["dataclass", "enum", "model"]:
        with pytest.raises(TypeError, match="lacks the type"):
            decode(json.dumps({"$types": {"type": kind, "class": name}}))


def test_a_newer_dataclass_takes_an_older_value_if_it_has_defaults() -> None:
    assert decode(encode(Price(1)).replace('"tags":[],', "")) == Price(1)
    with pytest.raises(TypeError, match="lacks the field"):
        decode(encode(Price(1)).replace('"cents":100,', ""))


@pytest.mark.parametrize("value", [ID, Decimal("1.10"), b"a", {1}, (1, ID), "a", 1.5, [ID], 7])
def test_a_subclass_arrives_as_its_base(value: Any) -> None:
    subclass = type("Special", (type(value),), {"__str__": lambda _: "special"})
    arrived = decode(encode(subclass(int=7) if value is ID else subclass(value)))
    assert (arrived, type(arrived)) == (value, type(value))

    strict = type("Strict", (subclass,), {"__eq__": lambda one, other: one is other})
    with pytest.raises(TypeError, match="would not arrive equal"):
        encode(strict(int=7) if value is ID else strict(value))


def test_the_values_of_libraries_arrive_equal_or_are_refused() -> None:
    repeated_hour = pd.Timestamp("2026-10-25 01:30", tz="UTC").tz_convert("Europe/Berlin")
    assert decode(encode(repeated_hour)).timestamp() == repeated_hour.timestamp()
    assert repr(decode(encode([pd.Timedelta(1, "s"), lazystr("a")]))) == repr(
        [timedelta(0, 1), "a"]
    )

    class Status(str, Enum):  # noqa: UP042
        PAID = "paid"
        OPEN = "open"

    for value in [{Status.PAID: ID, Status.OPEN: None}, defaultdict(list, a=[ID])]:
        assert decode(encode(value)) == value
    for unequal in [pd.Timestamp(1), pd.NaT, MultiValueDict({"tag": ["a", "b"]})]:
        with pytest.raises(TypeError):
            encode(unequal)


def test_a_registered_type_travels_in_its_own_form() -> None:
    class Money:
        def __init__(self, amount: Decimal) -> None:
            self.amount = amount

    class Tip(Money):
        pass

    register_type(Money, lambda it: it.amount, Money, name="money")
    text = encode({"prices": [Money(Decimal("1.10"))] * 2})
    assert json.loads(text)["prices"] == ["1.10"] * 2
    assert [repr(it.amount) for it in decode(text)["prices"]] == ["Decimal('1.10')"] * 2

    with pytest.raises(TypeError, match="lacks the type `cash`"):
        decode(text.replace("money", "cash"))
    with pytest.raises(TypeError, match="would not arrive equal"):
        encode(Tip(Decimal(1)))
    with pytest.raises(InvalidInput, match="two types"):
        register_type(Tip, str, Tip, name="money")
    register_type(Tip, lambda it: it, Tip)
    with pytest.raises(TypeError, match="returns that class itself"):
        encode(Tip(Decimal(1)))
