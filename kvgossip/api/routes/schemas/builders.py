"""The types and constructors from which the JSON schemas are built."""

from collections.abc import Iterable

from kvgossip.api.http.response import Json

STRING: Json = {"type": "string"}
STRINGS: Json = {"type": "array", "items": STRING}
FLAG: Json = {"type": "boolean"}
# Without a format, generators for Go and Java choose 32 bits, which cannot hold a timestamp.
INTEGER: Json = {"type": "integer", "format": "int64"}
NUMBER: Json = {"type": "number", "format": "double"}
OPTIONAL_STRING: Json = {"type": ["string", "null"]}
OPTIONAL_FLAG: Json = {"type": ["boolean", "null"]}
OPTIONAL_INTEGER: Json = {"type": ["integer", "null"], "format": "int64"}
OPTIONAL_NUMBER: Json = {"type": ["number", "null"], "format": "double"}


def record(required: dict[str, Json], /, **optional: Json) -> Json:
    """Describe an object to which later releases may add fields.

    JSON Schema allows unknown fields by default, but some generated clients reject them unless it says so.
    """
    fields = {**required, **optional}
    return {"type": "object", "required": list(required), "properties": fields, "additionalProperties": True}


def array(items: Json) -> Json:
    return {"type": "array", "items": items}


def mapping(values: Json) -> Json:
    """Describe an object with arbitrary field names."""
    return {"type": "object", "additionalProperties": values}


def open_enum(values: Iterable[str], *, is_nullable: bool = False) -> Json:
    """Describe a string to whose values later releases may add.

    With ``enum``, generated clients would reject a whole response for one new value.
    """
    return {"type": ["string", "null"] if is_nullable else "string", "x-extensible-enum": [*values]}


def ref(name: str) -> Json:
    return {"$ref": f"#/components/schemas/{name}"}


def optional_ref(name: str) -> Json:
    return {"anyOf": [ref(name), {"type": "null"}]}


def described(schema: Json, description: str) -> Json:
    assert isinstance(schema, dict)
    return {**schema, "description": description}
