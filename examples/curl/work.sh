#!/bin/sh
# Works on the messages of a queue, one at a time. All workers of a queue share its messages.
# Needs curl 7.82 or newer. If Sluice has access control, set SLUICE_API_KEY.
#
#   work.sh [URL [TOPIC [QUEUE]]]
set -eu

queue=${1:-http://localhost:8080}/api/queues/${3:-example-curl-jobs}
topic=${2:-events} done=''

# Gets a response with one message on its input: put your command here. If it fails, only this message
# comes again after the queue's backoff, and finally becomes a dead letter.
work() {
  grep '"value":{'
}

# Sends a request until it succeeds, and keeps the response in $response.
post() {
  until response=$(curl --silent --show-error --fail-with-body --max-time 60 --retry 5 \
    ${SLUICE_API_KEY:+--oauth2-bearer "$SLUICE_API_KEY"} --json "$2" "$queue/$1"); do
    # curl ends with 22 if the response is an error. Otherwise the connection broke: try again.
    [ $? -ne 22 ] || {
      printf '%s\n' "$response" >&2
      exit 1
    }
    sleep 1
  done
}

while :; do
  post receive "{\"topics\":[\"$topic\"],\"value_format\":\"json\",\"ack\":[$done]}"
  receipt=$(printf %s "$response" | grep -o '"receipt":"msg_[^"]*"' | head -n 1 | cut -d : -f 2-) done=''
  [ -n "$receipt" ] || continue
  # Keeps the message from other workers, however long the work takes.
  while sleep 10 && kill -0 $$; do post extend "{\"receipts\":[$receipt]}"; done >/dev/null 2>&1 &
  printf '%s\n' "$response" | work && done=$receipt
  kill $! 2>/dev/null || :
  [ -n "$done" ] || post release "{\"receipts\":[$receipt],\"reason\":\"the command has failed\"}"
done
