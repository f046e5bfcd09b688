"""Has a leader that pauses with `stopping.wait` while it uses Playwright's synchronous API."""

from playwright.sync_api import sync_playwright

import coord


def scrape(leadership):
    with sync_playwright():
        print("asked to stop:", leadership.stopping.wait(0.2))


with coord.from_env(data_dir="shared") as here:
    here.election("scraper").run(scrape)
    print("exiting")
