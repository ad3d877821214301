"""Chooses the parser for a settings file that is given to ``kvgossip import``, ``apply`` or ``diff``.

The first rule that applies decides:

1. Text that starts like JSON is read as JSON. If that fails, it may still be YAML, such as ``{a: 1}``.
2. ``--input-format`` names the format. An INI dialect implies INI, and Spring profiles imply properties.
3. A Kubernetes manifest is read as YAML, whatever the file's name.
4. The extension names the format, unless the file is really a list of .env assignments.
5. Without a known extension, as on stdin, the content decides: nesting means YAML, sections mean INI or TOML,
   and plain assignments mean .env.

Rules 4 and 5 reject a file if two formats are equally plausible and give different values. For example,
``host = "db1"`` in a section includes the quotes in INI, but not in TOML.
"""

import re

from kvgossip.formats.env_file import (
    ENV_FORMAT_NAME,
    EnvSurvey,
    has_shell_style,
    is_env_file,
    read_env_file,
    survey_env_file,
)
from kvgossip.formats.ini_file import comment_notices, detect_dialect, read_ini
from kvgossip.formats.json_file import JsonSyntaxError, read_json
from kvgossip.formats.parsed import (
    FORMATS,
    JSON_TYPE,
    REPEATED,
    SECTION_HEADER,
    UNTYPED,
    ImportFormatError,
    NeedsFlagError,
    ParsedFile,
    ParsedKey,
    ReadOptions,
    format_of_name,
    notice,
)
from kvgossip.formats.spring_profiles import is_properties_with_profiles
from kvgossip.formats.toml_file import read_toml

_FIRST_LINE = re.compile(r"(?:^|(?<=\r))[^\S\r\n]*+([^\s#][^\r\n]*)", re.MULTILINE)
"""Finds the first line that is neither blank nor a comment."""
_YAML = re.compile(r"---|%YAML|%TAG|\{|[\"']?[\w./-]+[\"']?[ \t]*:(?:[ \t]|\Z)")
"""Matches a first line that could be YAML. An env file may also start with ``NAME: value``, though.

A file therefore counts as a Kubernetes manifest only if ``_KIND`` and ``_KUBERNETES`` are found in it too.
"""
_FLOW_YAML = re.compile(r"\s*+\{\s*+(?:apiVersion|kind|metadata|data)\s*+:")
"""Matches a manifest such as ``{kind: Secret}``, which starts like JSON but has unquoted names."""
_KIND = re.compile(r"""(?:^|[\r{,])[ \t]*+["']?kind["']?[ \t]*+:[ \t\r\n"']""", re.MULTILINE)
_KUBERNETES = re.compile(
    r"""\b(?:apiVersion["']?[ \t]*+:|kind["']?[ \t]*+:[\s"']*+(?:ConfigMap|Secret|List))"""
)
_SHELL_ASSIGNMENT = re.compile(r"(?:export )?[\w.-]+=")
_LIST_OF_OBJECTS = re.compile(r"\s*+\[\s*+[{\]]")
_WATCH_TABLE = re.compile(r"\d\d:\d\d:\d\d  (?:put|delete|expire|conflict|present|reset)\b")
"""Matches a row of ``kvgossip watch``, whose time would pass for the assignment ``HOUR: REST``."""
_CSV_NAME = re.compile(r"\.[ct]sv(?:\.gz)?\Z", re.IGNORECASE)
_CSV_ROW = re.compile(r"""(?![^=:\s]*+(?:\s*+=|:(?!\S)))(?:"[^"]*+"|\w[\w./-]*+)[,;]""")
"""Matches a line that starts with a field and a comma or semicolon, unless it is an assignment."""
_ETCD_FIELDS_PREFIX = '"ClusterID" :'

_SUPPORTED_FORMATS = (
    f"use --input-format with one of {', '.join(FORMATS)}. Exports of kvgossip, Consul (consul kv export) and"
    " etcd (etcdctl get --prefix '' -w json) are detected automatically"
)


def read_text_format(text: str, name: str, options: ReadOptions) -> ParsedFile:
    """Parse the text of the file ``name``. Raises ``ImportFormatError``."""
    extension_format = format_of_name(name)
    file_format = options.explicit_format or extension_format
    match = _FIRST_LINE.search(text)
    first_line = match[1].rstrip() if match else ""
    if _CSV_NAME.search(name) or _CSV_ROW.match(first_line):
        raise ImportFormatError(
            "looks like CSV, which kvgossip does not read: convert it to a JSON object of keys and values"
        )
    if first_line.startswith("```"):
        raise ImportFormatError("starts with a Markdown code fence: remove the lines with ```")
    if first_line.startswith(_ETCD_FIELDS_PREFIX):
        raise ImportFormatError("was written by etcdctl -w fields: use -w json instead")
    if options.explicit_format is None and _WATCH_TABLE.match(first_line):
        raise ImportFormatError("was written by kvgossip watch: use kvgossip export instead")
    if _starts_like_json(text, first_line, file_format):
        try:
            return read_json(text, options, is_strict=file_format == "yaml")
        except JsonSyntaxError:
            if file_format != "yaml" and not _FLOW_YAML.match(text):
                raise
        return _read_as("yaml", text, options)
    if file_format == "ini" and options.ini_dialect is None and (dialect := detect_dialect(name, text)):
        return read_ini(text, options, detected_dialect=dialect)
    if options.explicit_format is not None:
        return _read_as(options.explicit_format, text, options)
    if _YAML.match(first_line) and _KIND.search(text) and _KUBERNETES.search(text):
        return _read_as("yaml", text, options)
    if file_format in (None, "ini") and options.ini_dialect is not None:
        return read_ini(text, options)
    if file_format in (None, "properties") and is_properties_with_profiles(text):
        return _read_as("properties", text, options)
    if extension_format is not None:
        parsed = None
        if not options.typed and is_env_file(text, first_line):
            parsed = _try_read_as_env(text, extension_format, options)
        if parsed is None:  # also if .env would misread the file, for example a YAML list
            parsed = _read_as(_correct_extension(extension_format, text, first_line), text, options)
        if extension_format == "ini" and parsed.format_name == ENV_FORMAT_NAME:
            return parsed._replace(notices=[*parsed.notices, *comment_notices(parsed.keys)])
        return parsed
    return _read_by_content(text, name, first_line, options)


def _starts_like_json(text: str, first_line: str, file_format: str | None) -> bool:
    """Tell JSON from other formats, of which INI and TOML can also start with a bracket."""
    if _LIST_OF_OBJECTS.match(text):
        return True
    if first_line.startswith("[") and file_format in ("ini", "toml"):
        return False
    is_only_line = first_line == text.strip()
    if SECTION_HEADER.fullmatch(first_line) and not is_only_line:  # a lone ["a"] is a JSON list
        return False
    if file_format is None and first_line.startswith(("//", "/*")):  # probably JSON with comments
        return True
    return text.lstrip().startswith(("{", "["))


def _correct_extension(extension_format: str, text: str, first_line: str) -> str:
    """Return ``env`` for a misnamed .env file, and otherwise ``extension_format``. Raise if in doubt."""
    if extension_format in ("json", "yaml") and _SHELL_ASSIGNMENT.match(first_line):
        return "env" if survey_env_file(text).is_plain_env else extension_format
    if extension_format == "env" and (section := survey_env_file(text).section):
        raise _ambiguous(section, "env", "ini")
    if extension_format == "ini":  # shell variables and YAML are often named .cfg too
        survey = survey_env_file(text)
        if survey.is_plain_env:
            return "env"
        if survey.nesting and not survey.section:
            raise _ambiguous(survey.nesting, "ini", "yaml")
    return extension_format


def _read_as(file_format: str, text: str, options: ReadOptions) -> ParsedFile:
    match file_format:
        case "json":
            return read_json(text, options)
        case "yaml":
            from kvgossip.formats.yaml_file import read_yaml_config  # PyYAML takes 25 ms to import

            return read_yaml_config(text, options)
        case "toml":
            return read_toml(text, options)
        case "properties":
            from kvgossip.formats.properties_file import read_properties  # loads an XML parser

            return read_properties(text, options)
        case "ini":
            return read_ini(text, options)
    return read_env_file(text, options)


def _read_by_content(text: str, name: str, first_line: str, options: ReadOptions) -> ParsedFile:
    """Guess the format. The survey gives the first line, if any, with each kind of non-.env syntax."""
    survey = survey_env_file(text)
    is_env = is_env_file(text, first_line)
    if _YAML.match(first_line) and (survey.nesting or not is_env):
        return _read_as("yaml", text, options)
    if survey.section:
        try:
            return _read_ini_or_toml(text, options)
        except ImportFormatError as error:  # a dialect is tried only if plain INI and TOML both fail
            if isinstance(error, NeedsFlagError) or not (dialect := detect_dialect(name, text)):
                raise
        return read_ini(text, options, detected_dialect=dialect)
    if not is_env:
        raise ImportFormatError(f"has an unknown format: {_SUPPORTED_FORMATS}")
    signs = {"yaml": survey.yaml_value, "properties": survey.properties_value, "toml": survey.toml_value}
    # Without --typed, a plain list of assignments is .env, even if it is valid TOML or properties too.
    keeps_env = not (options.typed or survey.non_assignment)
    doubts: list[str] = []
    for other_format, location in signs.items():
        if not location:
            continue
        may_reject = other_format == "yaml" or not keeps_env
        if may_reject and not has_shell_style(text) and _is_valid_as(other_format, text, options):
            raise _ambiguous(location, "env", other_format)
        doubts.append(f"{other_format} syntax at {location}")
    env = read_env_file(text, options)
    message = "read as .env, although it may have another format, which --input-format selects"
    return env._replace(notices=[*env.notices, *notice(message, doubts)])


def _is_valid_as(file_format: str, text: str, options: ReadOptions) -> bool:
    try:
        parsed = _read_as(file_format, text, options._replace(last_wins=True))
    except NeedsFlagError:
        raise
    except ImportFormatError:
        return False
    return not any(key.problem for key in parsed.keys)


def _read_ini_or_toml(text: str, options: ReadOptions) -> ParsedFile:
    try:
        ini = read_ini(text, options)
    except NeedsFlagError:
        raise
    except ImportFormatError as ini_error:
        try:
            return read_toml(text, options)
        except ImportFormatError as toml_error:
            raise ImportFormatError(f"{ini_error}; it also {toml_error}") from None
    try:
        toml = read_toml(text, options)
    except NeedsFlagError:
        raise
    except ImportFormatError:
        for key in ini.keys:
            if key.fields.get("value", "").startswith(('"', "'")):  # this may be TOML with a syntax error
                raise _ambiguous(key.location, "ini", "toml") from None
        return ini
    toml_values = {key.location: key.fields.get("value") for key in toml.keys}
    for key in ini.keys:
        if key.fields.get("value") != toml_values.get(key.location):
            raise _ambiguous(key.location, "ini", "toml")
    return toml


def _ambiguous(location: str, first_format: str, second_format: str) -> ImportFormatError:
    return ImportFormatError(
        f"has an ambiguous format, because {first_format} and {second_format} files differ at {location}:"
        f" use --input-format {first_format} or --input-format {second_format}"
    )


# -- flat files


_LITERAL = re.compile(r"|true|false|[-+]?[0-9][\w.+-]*", re.IGNORECASE)
"""Matches an empty value, a boolean or a number, in any spelling, such as ``True`` or ``1_000``."""
_TIME = re.compile(r"(?:[0-9-]{10}[T ])?[0-9]{2}:[0-9:.Z+-]+", re.IGNORECASE)
"""Matches a time, with or without a date, which the TOML parser may spell differently."""
_TOML_COLLECTION = re.compile(r"^[^=#\n]++=[ \t]*+[\[{]", re.MULTILINE)


def _try_read_as_env(text: str, file_format: str, options: ReadOptions) -> ParsedFile | None:
    """Read a flat file as .env, whatever its extension.

    The file is parsed both ways, and the result is None if .env misreads ``file_format``::

        app.yaml    port: 80     the text 80    both parsers find the same value
        app.toml    A=x          the text x     invalid TOML, but a valid .env file
        app.yaml    a: &b x      the text x     YAML's result, because .env would keep the anchor

    ``--typed``, ``--input-format`` and ``apply`` (without ``--untyped``) bypass this function.
    """
    try:
        env = read_env_file(text, options)
    except ImportFormatError:
        return None
    if any(key.problem for key in env.keys):
        return None
    survey = survey_env_file(text)
    if survey.section:  # Compose skips a header, which is harmless unless sections share a name
        has_repeated_name = any(message.startswith(REPEATED) for message in env.notices)
        return env if file_format == "env" and not has_repeated_name else None
    if file_format == "env" or (file_format == "ini" and not survey.non_assignment):
        return env
    try:
        parsed = _read_as(file_format, text, options._replace(last_wins=True))
    except NeedsFlagError:
        raise
    except ImportFormatError as error:
        if _uses_syntax_of(file_format, text, survey) and not has_shell_style(text):
            return None
        return env._replace(notices=[f"read as .env, because the file {error}", *env.notices])
    return _untyped(parsed, env)


def _uses_syntax_of(file_format: str, text: str, survey: EnvSurvey) -> bool:
    """Tell a damaged file of this format from a .env file with a misleading extension."""
    signs = {
        "yaml": survey.yaml_value,
        "toml": survey.toml_value or _TOML_COLLECTION.search(text),
        "properties": survey.properties_value,
    }
    return bool(survey.non_assignment or signs.get(file_format))


def _untyped(parsed: ParsedFile, env: ParsedFile) -> ParsedFile | None:
    """Return ``parsed`` with the keys of ``env``, or None if they differ in more than their types."""
    texts = {key.fields["key"]: key.fields.get("value", "") for key in env.keys}
    typed_keys = {key.fields.get("key", ""): key for key in parsed.keys}
    if texts.keys() != typed_keys.keys():
        return None
    if not all(_is_same_scalar(typed_keys[name], text) for name, text in texts.items()):
        return None
    literals = [name for name, key in typed_keys.items() if key.fields["type"] == JSON_TYPE]
    notices = [*parsed.notices, *notice(UNTYPED, literals)]
    return ParsedFile(parsed.format_name, env.keys, notices, typed_keys=parsed.keys)


def _is_same_scalar(key: ParsedKey, text: str) -> bool:
    if key.fields["type"] == JSON_TYPE:
        return _LITERAL.fullmatch(text) is not None
    value = key.fields.get("value", "")
    return value == text or bool(_TIME.fullmatch(value) and _TIME.fullmatch(text))
