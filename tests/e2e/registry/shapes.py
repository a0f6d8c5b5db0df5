"""Generates wide, deep and repetitive schemas. Each function takes a size, and a number that varies the result slightly."""

import json
from collections.abc import Callable


def nested(depth: int, wrap: Callable[[object, int], object], innermost: object) -> str:
    """Builds the text directly, because Python's encoder refuses deep values."""
    halves = [json.dumps(wrap("@", level)).split('"@"') for level in range(depth)]
    return "".join(before for before, _ in halves) + json.dumps(innermost) + "".join(after for _, after in reversed(halves))


def record(name: str, *types: object, **attributes: object) -> dict[str, object]:
    fields = [{"name": f"f{number}", "type": kind} for number, kind in enumerate(types)]
    return {"type": "record", "name": name, "fields": fields, **attributes}


def number_type(variant: int) -> str:
    return ("int", "long")[variant]


def avro_doubling(size: int, variant: int) -> str:
    """Each record has two fields of the one before."""
    first = record("r0", number_type(variant))
    return json.dumps(record("all", first, *(record(f"r{n + 1}", f"r{n}", f"r{n}") for n in range(size))))


def json_doubling(size: int, variant: int) -> str:
    definitions = {f"d{n}": {"allOf": [{"$ref": f"#/$defs/d{n + 1}"}] * 2} for n in range(size)}
    return json.dumps({"$ref": "#/$defs/d0", "$defs": definitions | {f"d{size}": {"maximum": variant}}})


def json_repeated(size: int, variant: int, part: object) -> str:
    """The second variant compares one large part with each of the first one's many properties."""
    if variant:
        return json.dumps({"additionalProperties": {"anyOf": [part, {}]}})
    return json.dumps({"properties": {f"p{n}": {} for n in range(size)}})


def each(size: int, template: str) -> str:
    return "".join(template.replace("#", str(number + 1)) for number in range(size))


SCHEMAS: dict[str, Callable[[int, int], str]] = {
    "AVRO fields": lambda size, variant: json.dumps(record("r", *[number_type(variant)] * size)),
    "AVRO union": lambda size, variant: json.dumps([record(f"r{n}", number_type(variant)) for n in range(size)]),
    "AVRO symbols": lambda size, variant: json.dumps(
        {"type": "enum", "name": "e", "symbols": [f"s{n}" for n in range(size + variant)]}
    ),
    "AVRO aliases": lambda size, variant: json.dumps(
        record(f"r{variant}", aliases=[f"a{n}" for n in range(size)], namespace="n" * size)
    ),
    "AVRO namespace": lambda size, variant: json.dumps(
        record("r", *(record(f"r{n}") for n in range(size + variant)), namespace="n" * size)
    ),
    "AVRO depth": lambda size, variant: nested(size, lambda inner, level: record(f"r{level}", inner), number_type(variant)),
    "AVRO doubling": avro_doubling,
    "AVRO small objects": lambda size, variant: json.dumps(record("r", notes=[{"": {"": {"": variant}}}] * size)),
    "JSON properties": lambda size, variant: json.dumps({"properties": {f"p{n}": {"maximum": variant} for n in range(size)}}),
    "JSON choices": lambda size, variant: json.dumps({"oneOf": [{"const": n + variant} for n in range(size)]}),
    "JSON enum": lambda size, variant: json.dumps({"enum": [[n] for n in range(size + variant)]}),
    "JSON types": lambda size, variant: json.dumps({"type": ["string"] * size + ["null"] * variant}),
    "JSON patterns": lambda size, variant: json.dumps(
        {"patternProperties": {f"(a|b)*{n}": {} for n in range(size)}, "properties": {"a" * size + str(variant): {}}}
    ),
    "JSON depth": lambda size, variant: nested(size, lambda inner, _: {"anyOf": [inner, {"type": "null"}]}, {"maximum": variant}),
    "JSON doubling": json_doubling,
    "JSON large constant": lambda size, variant: json_repeated(size, variant, {"const": [0] * size}),
    "JSON long type list": lambda size, variant: json_repeated(size, variant, {"type": ["null"] * size}),
    "JSON long names": lambda size, variant: json_repeated(size, variant, {"properties": {"p" * 4000: {}}}),
    "JSON dependencies": lambda size, variant: json_repeated(size, variant, {"dependencies": {"a": [*map(str, range(size))]}}),
    "JSON reordered choices": lambda size, variant: json.dumps(
        {"oneOf": [{"const": n} for n in range(size)][:: 1 - 2 * variant]}
    ),
    "JSON small objects": lambda size, variant: json.dumps({"notes": [{"": {"": {"": variant}}}] * size}),
    "PROTOBUF fields": lambda size, variant: "message M{" + each(size + variant, "optional int32 f#=#;") + "}",
    "PROTOBUF values": lambda size, variant: "enum E{" + each(size + variant, "V#=#;") + "}",
    "PROTOBUF reserved": lambda size, variant: "message M{" + each(size + variant, "reserved #;") + "}",
    "PROTOBUF depth": lambda size, variant: "message M{" * size + f"optional int32 f={variant + 1};" + "}" * size,
    "PROTOBUF references": lambda size, variant: each(size + variant, "message M#{optional M1 a=1;optional M# b=2;}"),
}


def body(shape: str, size: int, variant: int) -> dict[str, str]:
    """Returns the body of a request to the schema registry."""
    return {"schemaType": shape.split()[0], "schema": SCHEMAS[shape](size, variant)}
