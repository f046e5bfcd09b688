"""The programs of docs/guides/daemon.md."""

from support.pages import blocks, read

PAGE = read("daemon")
# repository/test_application_recipes.py runs the recipe in between.
PROGRAM, HANDLER, _, ASYNC_PROGRAM = blocks(PAGE)
PROGRAMS = {
    "plain": PROGRAM,
    "handler": PROGRAM.replace("election.run(", f"{HANDLER}\nelection.run("),
    "asyncio": ASYNC_PROGRAM,
}
