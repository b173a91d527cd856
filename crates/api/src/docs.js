// Starts Swagger UI. A gateway may serve the API under a path prefix, which only the browser knows.
window.onload = async () => {
  const url = new URL("../openapi.json", document.baseURI).href;
  const servers = [{ url: url.slice(0, url.lastIndexOf("/")) }];
  const spec = { ...(await (await fetch(url)).json()), servers };
  SwaggerUIBundle({ dom_id: "#swagger-ui", url, spec, deepLinking: true, tryItOutEnabled: true });
};
