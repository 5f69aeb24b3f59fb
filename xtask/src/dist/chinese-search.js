// Lets the book's search find Chinese words. Its index splits text at blanks, which Chinese lacks.
// So a query with Chinese characters is looked up in the text of the sections itself.
'use strict';

window.addEventListener('input', () => {
  const index = window.elasticlunr?.Index.prototype;
  if (!index || index.searchWords) return;
  index.searchWords = index.search;
  index.search = function (query, options) {
    if (!/\p{Script=Han}/u.test(query)) return this.searchWords(query, options);
    const words = query.toLowerCase().split(/\s+/).filter(Boolean);
    const count = (text, word) => text.toLowerCase().split(word).length - 1;
    const found = Object.entries(this.documentStore.docs).map(([ref, doc]) => {
      const scores = words.map(word => 10 * count(doc.title, word) + count(doc.body, word));
      return { ref, doc, score: Math.min(...scores) };
    });
    return found.filter(it => it.score > 0).sort((a, b) => b.score - a.score);
  };
}, true);
