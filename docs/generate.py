"""Regenerate every generated page of the manual: `python docs/generate.py`.

`tests/real/repository/test_generated_pages.py` fails if a page is out of date.
"""

import generate_api
import generate_monitoring
import generate_options

#: The function `pages` of each module returns the text of its pages by their paths.
GENERATORS = (generate_api, generate_monitoring, generate_options)

if __name__ == "__main__":
    for generator in GENERATORS:
        for path, text in generator.pages().items():
            path.write_text(text, encoding="utf-8")
