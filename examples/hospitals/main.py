"""Hospitals train one model on records that they do not show each other.

The model is a logistic regression. It estimates the risk that a patient comes back within 30 days.
No function returns a record. The model is trained once, when all hospitals have given theirs.
"""

import math
import os
from typing import Any

from claviger import caller, kv

# The lowest and the highest value of each feature. Fixed ranges scale the features, so no hospital's mean or extreme is revealed.
FEATURES = {"age": (18, 100), "days_in_hospital": (0, 30), "earlier_stays": (0, 10), "medicines": (0, 20)}
FEWEST_HOSPITALS, MOST_HOSPITALS = 3, 10
FEWEST_RECORDS, MOST_RECORDS = 100, 1000  # of one hospital
PENALTY = 1.0  # on large weights; it bounds the effect of one record

Row = list[float]  # 1, the scaled features, and the outcome


def _hospital() -> str:
    name = caller.name()
    if name is None:
        raise PermissionError("list the hospitals as callers in project.yaml")
    return name


def _member() -> tuple[str, list[str]]:
    hospitals: list[str] | None = kv.get_json("hospitals")
    if hospitals is None:
        raise LookupError("the study has not begun")
    if _hospital() not in hospitals:
        raise PermissionError("your hospital does not take part")
    return _hospital(), hospitals


def _scaled(patient: dict[str, Any]) -> Row:
    row = [1.0]
    for name, (low, high) in FEATURES.items():
        value = patient.get(name)
        if not isinstance(value, (int, float)) or not low <= value <= high:
            raise ValueError(f"{name} must be a number from {low} to {high}")
        row.append(2 * (value - low) / (high - low) - 1)
    return row


def _risk(weights: list[float], features: Row) -> float:
    return 1 / (1 + math.exp(-math.sumprod(weights, features)))


def _solve(matrix: list[list[float]], right: list[float]) -> list[float]:
    """Solves a positive definite system by Gauss and Jordan."""
    rows = [[*row, value] for row, value in zip(matrix, right, strict=True)]
    for i in range(len(rows)):
        pivot = [value / rows[i][i] for value in rows[i]]
        rows = [pivot if j == i else [a - row[i] * b for a, b in zip(row, pivot, strict=True)] for j, row in enumerate(rows)]
    return [row[-1] for row in rows]


def _fit(rows: list[Row]) -> list[float]:
    """Finds the weights by Newton's method."""
    *columns, outcomes = zip(*rows, strict=True)
    features = [row[:-1] for row in rows]
    weights = [0.0] * len(columns)
    for _ in range(8):  # always as many steps, because the host sees the time
        risks = [_risk(weights, row) for row in features]
        errors = [risk - outcome for risk, outcome in zip(risks, outcomes, strict=True)]
        gradient = [math.sumprod(errors, column) + PENALTY * weight for column, weight in zip(columns, weights, strict=True)]
        weighted = [[risk * (1 - risk) * x for risk, x in zip(risks, column, strict=True)] for column in columns]
        hessian = [[math.sumprod(a, b) + PENALTY * (i == j) for j, b in enumerate(columns)] for i, a in enumerate(weighted)]
        weights = [weight - step for weight, step in zip(weights, _solve(hessian, gradient), strict=True)]
    return weights


def _given() -> dict[str, bool]:
    _, hospitals = _member()
    given = set(kv.keys("records/"))
    return {name: f"records/{name}" in given or kv.get("model") is not None for name in hospitals}


def begin(hospitals: list[str]) -> str:
    """Names the hospitals that take part, once. Returns the study's id, which no other study has, even with the same project and code."""
    if not isinstance(hospitals, list) or not all(isinstance(name, str) for name in hospitals):
        raise TypeError("give a list of the hospitals' names")
    if not FEWEST_HOSPITALS <= len(set(hospitals)) <= MOST_HOSPITALS or _hospital() not in hospitals:
        raise ValueError(f"a study must have {FEWEST_HOSPITALS} to {MOST_HOSPITALS} hospitals, including yours")
    if not kv.put_json("hospitals", sorted(set(hospitals)), if_absent=True):
        raise PermissionError("the study has begun")
    study = os.urandom(16).hex()
    kv.put_json("study", study)
    return study


def status() -> dict[str, Any]:
    """Shows the study's id, which hospitals take part, and whether each has given its records."""
    return {"given": _given(), "study": kv.get_json("study")}


def contribute(study: str, records: list[dict[str, Any]]) -> dict[str, bool]:
    """Gives a hospital's records, once. A second model from nearly the same records would reveal the difference."""
    name, _ = _member()
    if study != kv.get_json("study"):
        raise PermissionError("this is another study: its owner may have begun again")
    if _given()[name]:
        raise PermissionError("a hospital can submit its records only once")
    if not isinstance(records, list) or not FEWEST_RECORDS <= len(records) <= MOST_RECORDS:
        raise ValueError(f"give {FEWEST_RECORDS} to {MOST_RECORDS} records")
    if not all(isinstance(record, dict) and isinstance(record.get("came_back"), bool) for record in records):
        raise ValueError("each record must have came_back set to true or false")
    kv.put_json(f"records/{name}", [[*_scaled(record), float(record["came_back"])] for record in records])
    return _given()


def model() -> dict[str, float]:
    """Returns the weights. The first call trains the model, and deletes the records."""
    if missing := [name for name, given in _given().items() if not given]:
        raise LookupError(f"the records of {', '.join(missing)} are missing")
    if kv.get("model") is None:
        keys = list(kv.keys("records/"))
        weights = _fit([row for key in keys for row in kv.get_json(key)])
        kv.put_json("model", {name: round(weight, 2) for name, weight in zip(["base", *FEATURES], weights, strict=True)})
        for key in keys:
            kv.delete(key)
    return dict(kv.get_json("model"))


def predict(patient: dict[str, Any]) -> float:
    """Returns the risk of a patient, from 0 to 1."""
    return round(_risk(list(model().values()), _scaled(patient)), 2)
