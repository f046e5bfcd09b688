"""The file format of `coord export` and `coord import`."""

from __future__ import annotations

import pytest

from coord._consensus.machine.values import encode_value
from coord.cli import export_file
from coord.cli.export_file import format_file, parse_file


@pytest.mark.parametrize("values", [{}, {"$bytes": "AA=="}, {"é\n": ["\u2028\r\n😀", {"$bytes": "x"}, b"\xff"]}])
@pytest.mark.parametrize("encoding", ["ascii", "utf-8", "utf-8-sig", "utf-16"])
def test_round_trip(values, encoding):
    text = format_file(values, ascii_only=encoding == "ascii").replace("\n", "\r\n")
    assert parse_file(text.encode(encoding)) == {key: encode_value(value) for key, value in values.items()}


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
    "a key in double quotes": b"}",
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
