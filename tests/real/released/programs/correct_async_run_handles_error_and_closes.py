"""The function of an async `run` handles an error by closing the election and returning. `run` raises nothing."""

import asyncio

import coord.aio


async def serve(leadership, election):
    try:
        raise ConnectionError
    except ConnectionError:
        await election.close()
        return


async def main():
    async with coord.aio.from_env(data_dir="shared") as here:
        election = here.election("daemon")
        print(await election.run(serve, election))
        print("exiting")


asyncio.run(main())
