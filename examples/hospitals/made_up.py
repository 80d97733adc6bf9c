"""Prints made-up records of one hospital, as arguments for contribute: python3 made_up.py north|south|west STUDY."""

import json
import math
import random
import sys

AGES = {"north": (18, 45), "south": (45, 70), "west": (70, 100)}  # no hospital sees all ages


def records(hospital: str, count: int = 500) -> list[dict[str, int | bool]]:
    draw = random.Random(hospital)
    made = []
    for _ in range(count):
        age, days, stays, medicines = draw.randint(*AGES[hospital]), draw.randint(0, 30), draw.randint(0, 10), draw.randint(0, 20)
        risk = 1 / (1 + math.exp(5.5 - 0.04 * age - 0.05 * days - 0.3 * stays))  # medicines have no effect
        made.append({"age": age, "days_in_hospital": days, "earlier_stays": stays, "medicines": medicines, "came_back": draw.random() < risk})
    return made


if __name__ == "__main__":
    print(json.dumps([sys.argv[2], records(sys.argv[1])]))
