#!/usr/bin/env bash
# github.com/r3labs/sse/v2 2.10.0 (Go), a client for Server-Sent Events.
#
# The connection breaks while the second of three events is on its way. The client reconnects, and the
# server continues after its Last-Event-ID.
#
# One would guess: the client discards the unfinished event, as the HTML standard demands, and gets it
# again. What happens: it calls the handler with the lines that have arrived, and keeps their id.
#
# Seen:
#   id first: ["one" "" "three"]
#   data first: ["one" "two" "two" "three"]
#
# Why it matters: if the server writes `id` before `data`, a broken connection loses an event.
set -euo pipefail
command -v go >/dev/null || { echo "needs go"; exit 2; }
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

cat > main.go <<'END'
package main

import (
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"

	"github.com/r3labs/sse/v2"
)

func follow(format string) []string {
	values := []string{"one", "two", "three"}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		last, _ := strconv.Atoi(r.Header.Get("Last-Event-ID"))
		for id := last + 1; id <= len(values); id++ {
			event := fmt.Sprintf(format, id, values[id-1])
			if last == 0 && id == 2 {
				fmt.Fprint(w, strings.SplitAfter(event, "\n")[0])
				w.(http.Flusher).Flush()
				connection, _, _ := w.(http.Hijacker).Hijack()
				connection.Close()
				return
			}
			fmt.Fprint(w, event)
		}
	}))
	defer server.Close()
	var seen []string
	err := sse.NewClient(server.URL).SubscribeRaw(func(event *sse.Event) {
		seen = append(seen, string(event.Data))
	})
	if err != nil {
		log.Fatal(err)
	}
	return seen
}

func main() {
	fmt.Printf("id first: %q\n", follow("id: %d\ndata: %s\n\n"))
	fmt.Printf("data first: %q\n", follow("data: %[2]s\nid: %[1]d\n\n"))
}
END
{ go mod init x && go get github.com/r3labs/sse/v2@v2.10.0; } 2>go.log || { cat go.log; exit 1; }
go run . | tee seen
diff - seen <<'END' || { echo CHANGED; exit 1; }
id first: ["one" "" "three"]
data first: ["one" "two" "two" "three"]
END
echo "as described"
