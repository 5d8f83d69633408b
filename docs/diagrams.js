// Draws the page's `mermaid` blocks, as GitHub does. Only a page with a diagram loads the library.
const diagrams = document.querySelectorAll(".highlight-mermaid");

async function drawDiagrams() {
  mermaid.initialize({ startOnLoad: false, gantt: { useWidth: 640 } });
  for (const [number, block] of diagrams.entries()) {
    const { svg } = await mermaid.render(`diagram-${number}`, block.textContent);
    block.innerHTML = svg;
    // A white ground keeps the lines visible in the dark theme.
    block.style.cssText = "background: white; padding: 0.5em; display: flex; justify-content: center";
  }
}

if (diagrams.length) {
  const library = document.createElement("script");
  library.src = new URL("mermaid.min.js", document.currentScript.src);
  library.onload = drawDiagrams;
  document.head.append(library);
}
