"""Tests of main.py, for 'claviger fn test'. project.yaml must list the callers north, south and west."""

from claviger.testing import call, call_as, raises  # type: ignore[attr-defined, unused-ignore]  # 'fn test' adds call_as

HOSPITALS = ["north", "south", "west"]


def patient(earlier_stays: int) -> dict[str, int]:
    return {"age": 60, "days_in_hospital": 5, "earlier_stays": earlier_stays, "medicines": 3}


RECORDS = [{**patient(stays), "came_back": stays >= 5} for stays in range(10)] * 10


def test_the_model_needs_the_records_of_all() -> None:
    study = call_as("north", "begin", HOSPITALS)
    call_as("north", "contribute", study, RECORDS)
    call_as("south", "contribute", study, RECORDS)
    with raises(match="the records of west are missing"):
        call_as("north", "model")

    call_as("west", "contribute", study, RECORDS)
    assert call_as("south", "predict", patient(earlier_stays=9)) > 0.9
    assert call_as("west", "predict", patient(earlier_stays=0)) < 0.1


def test_a_hospital_contributes_once() -> None:
    study = call_as("north", "begin", HOSPITALS)
    assert call_as("south", "contribute", study, RECORDS) == {"north": False, "south": True, "west": False}
    with raises(match="only once"):
        call_as("south", "contribute", study, RECORDS)


def test_only_members_see_the_study() -> None:
    call_as("north", "begin", ["north", "south", "east"])
    with raises(match="does not take part"):
        call_as("west", "status")
    with raises(match="list the hospitals as callers"):
        call("status")
