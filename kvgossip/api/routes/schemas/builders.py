"""The types and constructors from which the JSON schemas are built."""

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


def ref(name: str) -> Json:
    return {"$ref": f"#/components/schemas/{name}"}


def described(schema: Json, description: str) -> Json:
    assert isinstance(schema, dict)
    return {**schema, "description": description}
