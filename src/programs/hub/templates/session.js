// A login works only below its own directory. This leads bookmarks and links in messages there.
// Unlike a cookie, the storage belongs to one port.
"use strict";

{
  const here = location.pathname.replace(/[^/]*$/, "");
  const page = here.replace(/s-[0-9a-f]+\/$/, "");
  const own = localStorage.getItem(page);
  if (document.querySelector("form#login")) localStorage.setItem(page, here);
  else if (own === here) localStorage.removeItem(page);
  else if (own) location.replace(own + location.pathname.slice(here.length) + location.search + location.hash);
}
