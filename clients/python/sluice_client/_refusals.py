"""Finds the calls that are to blame when a node refuses their shared request as a whole."""

import re

from ._call import Call
from ._types import Json, SluiceError

RECORD_FIELD = re.compile(r"records\[(\d+)\](.*)", re.DOTALL)
# Errors in what all calls of a request have in common.
SHARED_CODES = ("topic_not_found", "schema_not_found", "schema_registry_not_configured")
# Kafka gives these errors to a whole batch, so the record that a refused transaction names can be a good one.
BATCH_CODES = ("invalid_record", "record_too_large")


def is_refusal(error: SluiceError) -> bool:
    """Whether a single record can be the cause."""
    if field_errors := error.problem.get("errors"):
        return any(each["field"].startswith(("records", "body")) for each in field_errors)
    return error.status in (400, 404, 413, 422) and error.code not in SHARED_CODES


def blamed_calls(calls: list[Call], error: SluiceError) -> dict[Call, SluiceError]:
    """Returns the calls whose records a refusal names, each with an error in which indexes are those of the call."""
    origins = [(call, index) for call in calls for index in call.pending]
    problem = error.problem
    if "record" in problem and error.code not in BATCH_CODES:
        call, index = origins[problem["record"]]
        detail = problem["detail"].replace(f"Record {problem['record']},", f"Record {index},", 1)
        return {call: SluiceError({**problem, "record": index, "detail": detail})}
    field_errors: dict[Call, list[Json]] = {}
    for each in problem.get("errors", ()):
        if match := RECORD_FIELD.fullmatch(each["field"]):
            call, index = origins[int(match[1])]
            field_errors.setdefault(call, []).append({**each, "field": f"records[{index}]{match[2]}"})
    return {
        call: SluiceError({**problem, "errors": own, "detail": f"`{own[0]['field']}` {own[0]['message']}."})
        for call, own in field_errors.items()
    }
