"""The file format of `coord export` and `coord import`."""

import tracemalloc

import pytest

from coord._consensus.machine.values import encode_value
from coord._features.config.json_values import from_json
from coord.cli.data import export_file
from coord.cli.data.export_file import format_file, parse_file


@pytest.mark.parametrize("values", [{}, {"$bytes": "AA=="}, {"é\n": ["\u2028\r\n😀", {"$bytes": "x"}, b"\xff"]}])
@pytest.mark.parametrize("encoding", ["ascii", "utf-8", "utf-8-sig", "utf-16"])
def test_round_trip(values, encoding):
    text = format_file(values, ascii_only=encoding == "ascii").replace("\n", "\r\n")
    assert parse_file(text.encode(encoding)) == {key: encode_value(value) for key, value in values.items()}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_value_from_stdin_may_have_the_same_encodings(encoding):
    assert from_json('"é"\r\n'.encode(encoding)) == "é"


def test_a_value_in_a_code_page_is_refused():
    with pytest.raises(ValueError, match="not UTF-8"):
        from_json('"é"'.encode("cp1252"))


def test_too_many_keys(monkeypatch):
    monkeypatch.setattr(export_file, "KEYS_MAX", 1)
    with pytest.raises(ValueError, match="'b': the file has more than"):
        parse_file(b'{"a": 1, "b": 1}')


def test_layout():
    text = format_file({"b": {"z": 1, "a": 1.0}, "a": "é"}, ascii_only=False)
    assert text == '{\n  "a": "é",\n  "b": {\n    "z": 1,\n    "a": 1.0\n  }\n}'


ERRORS = {
    "column 1: 'a': the key appears twice": rb'"\u0061": 2}',
    "'b': the dict key 'x' appears twice": b'"b": [{"x": 1, "x": 1}]}',
    "'b'.*nan": b'"b": NaN}',
    "'b'.*inf": b'"b": 1e999}',
    "'b'.*64 bits": b'"b": 18446744073709551616}',
    "'b'.*nested too deeply": b'"b": ' + b"[" * 1_000_000,
    "'b'.*nested deeper": b'"b": ' + b"[" * 65 + b"]" * 65 + b"}",
    "'b'.*base64": b'"b": {"$bytes": "?"}}',
    "'b'.*surrogate": rb'"b": "\ud800"}',
    "'b'.*max_value_bytes": b'"b": [' + b"1," * 1_100_000 + b"1]}",
    "0 bytes long": b'"": 1}',
    "belong to coord": b'"coord/counter/a": 1}',
    "not UTF-8": b'"b": "\xe9"}',
    "column 6: Expecting value": b'"b": False}',
    "a key in double quotes": b"b: 1}",
    "column 1: .* a comment": b'// note\n"b": 1}',
    "column 7: .* a comment": b'"b": [/* note */]}',
    "column 9: .* a comment": b'"b": 1} # note',
    "column 7: .* a trailing comma": b'"b": 1,\n}',
    "column 8: .* a trailing comma": b'"b": [1, ]}',
    "column 11: Expecting ','": b'"b": ",]" ]',
    "Expecting ','": b'"b": 1',
    "the end of the file": b'"b": 1}{}',
}


@pytest.mark.parametrize("error", ERRORS)
def test_an_error_names_its_place(error):
    with pytest.raises(ValueError, match=f"^line 2.*{error}"):
        parse_file(b'{"a": 1,\n' + ERRORS[error])


@pytest.mark.parametrize(("data", "error"), [(b"", "JSON object"), (b"[]", "JSON object"), (b"{ }", "larger")])
def test_other_files(data, error, monkeypatch):
    monkeypatch.setattr(export_file, "FILE_BYTES_MAX", 2)
    with pytest.raises(ValueError, match=error):
        parse_file(data)


def test_a_consul_export_is_named():
    with pytest.raises(ValueError, match="Consul export"):
        parse_file(b'[\n\t{\n\t\t"key": "flags/a",\n\t\t"flags": 0,\n\t\t"value": "MQ=="\n\t}\n]')


@pytest.mark.parametrize(
    ("start", "item", "end"), [('"😀', "xxx", '"'), ('"', r"\"", '"'), ("[", "{},", "1]"), ("[", "1.5,", "1]")]
)
def test_a_huge_value_is_refused_without_being_loaded(start, item, end, monkeypatch):
    monkeypatch.setattr(export_file, "VALUE_BYTES_MAX", 1000)
    data = f'{{"a": ["]"],\n"b": {start}{item * 1_000_000}{end}}}'.encode()
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match=r"^line 2.*'b'.*max_value_bytes"):
            parse_file(data)
        assert tracemalloc.get_traced_memory()[1] < len(data)
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("value", ["\0" * 99, '\\",[' * 99, [[]] * 99, [b""] * 99, [[[0] * 99]], [{"": ""}] * 99])
def test_values_of_the_largest_size_are_accepted(value, monkeypatch):
    monkeypatch.setattr(export_file, "VALUE_BYTES_MAX", len(encode_value(value)))
    text = format_file({"a": value, "b": value}, ascii_only=True)
    assert parse_file(text.encode()) == dict.fromkeys("ab", encode_value(value))
