"""Catches the exception of a job that fails inside a library, and repeats the job under another key."""

import json

import coord

with coord.open(data_dir="shared", registry=None) as here:
    parse = here.once("parse", key="today")(lambda text: json.loads(text))
    try:
        parse("{", key="first")
    except json.JSONDecodeError as error:
        print(error.msg)
    print(parse("[1]", key="second"))
    print("exiting")
