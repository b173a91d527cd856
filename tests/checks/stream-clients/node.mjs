// Prints the value of each record. The arguments are a package that has an EventSource, and the URL.
const library = await import(process.argv[2]);
const EventSource = library.default?.EventSourcePolyfill ?? library.EventSource;

new EventSource(process.argv[3]).onmessage = (event) => console.log("value", JSON.parse(event.data).value);
// Otherwise Node ends while `eventsource` waits to reconnect.
setInterval(() => {}, 60_000);
