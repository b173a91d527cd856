// Starts Swagger UI, with a shortened document, so that an operation and its usual response fit on a screen.

// Every operation accepts these headers. The page leaves them out, and /openapi.json has them.
const COMMON_HEADERS = ["x-request-id", "x-request-timeout-ms", "traceparent"];

const STYLE = `
  .swagger-ui .opblock-description-wrapper { margin: 0; padding: 0 20px }
  .swagger-ui .opblock .opblock-section-header { min-height: 0; padding: 2px 20px }
  .swagger-ui :is(.table-container, .responses-inner, .execute-wrapper) { padding: 4px 20px }
  .swagger-ui textarea.body-param__text { min-height: 110px }
  .swagger-ui .highlight-code > .microlight { max-height: 240px }
  .swagger-ui .opblock .tab-header .tab-item.active h4 span::after { display: none }
  .swagger-ui :is(.opblock thead, .response-col_links, .try-out) { display: none }
  .swagger-ui .response-control-media-type:has(option:only-child) { display: none }
`;

// An error keeps its description, which lists its codes.
function shorten(operation) {
  operation.parameters = operation.parameters?.filter(({ name }) => !COMMON_HEADERS.includes(name));
  for (const [status, response] of Object.entries(operation.responses)) {
    if (Number(status) >= 400) {
      operation.responses[status] = { description: response.description };
    } else {
      delete response.headers?.["x-request-id"];
    }
  }
}

window.onload = async () => {
  // A gateway may serve the API under a path prefix, which only the browser knows.
  const url = new URL("../openapi.json", document.baseURI).href;
  const spec = await (await fetch(url)).json();
  spec.servers = [{ url: url.slice(0, url.lastIndexOf("/")) }];
  for (const operation of Object.values(spec.paths).flatMap(Object.values)) {
    shorten(operation);
  }
  document.head.appendChild(document.createElement("style")).textContent = STYLE;
  SwaggerUIBundle({
    dom_id: "#swagger-ui",
    url,
    spec,
    deepLinking: true,
    tryItOutEnabled: true,
    // Each operation shows its own schemas. A list of all of them takes seconds to render.
    defaultModelsExpandDepth: -1,
  });
};
