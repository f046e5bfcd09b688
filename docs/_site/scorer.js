// Ranks the search results. Sphinx alone gives the same score to every page that has a search term in any heading.
var Scorer = {
  objNameMatch: 30,
  objPartialMatch: 18,
  objPrio: {},
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  score: ([page, title, anchor, , score, , kind]) => {
    // The synchronous API has the descriptions, so it precedes its async counterpart.
    if (kind === "object") return title.startsWith("coord.aio.") ? score - 8 : score;
    // The changelog and the pages for contributors mention almost every term.
    if (!page.startsWith("docs/") || page.startsWith("docs/internals/")) score -= 12;
    if (page.startsWith("docs/guides/")) score += 4;
    if (anchor) return score;
    const stemmer = new Stemmer();
    const stems = (text) => splitQuery(text.toLowerCase()).map((word) => stemmer.stemWord(word));
    const query = stems(new URLSearchParams(window.location.search).get("q") ?? "");
    const words = stems(title);
    // A page whose title consists of search terms is about the subject.
    return score + (10 * words.filter((word) => query.includes(word)).length) / Math.max(words.length, 1);
  },
};
