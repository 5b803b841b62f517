#!/usr/bin/env bash
# Checks with kcat, whose librdkafka is often several years old: `kcat.sh CHECK`.
. ./common.sh

options=(-b "$KAFKA_BOOTSTRAP")
if [ -n "${KAFKA_TLS_DIR:-}" ]; then
  options+=(-X security.protocol=ssl -X ssl.ca.location="$KAFKA_TLS_DIR/ca.pem"
    -X ssl.certificate.location="$KAFKA_TLS_DIR/client.pem" -X ssl.key.location="$KAFKA_TLS_DIR/client-key.pem")
fi
kcat=(kcat "${options[@]}")
# All records of partition 0, then exit.
read_all() { "${kcat[@]}" -C -q -e -p 0 -o beginning -t "$@"; }

check_metadata() {
  "${kcat[@]}" -L | matches ' broker .* at '
}

# A produce to a topic that does not exist creates it.
check_create_topic_by_produce() {
  local topic
  topic=$(fresh kcat)
  echo hello | "${kcat[@]}" -P -t "$topic"
  expect records hello "$("${kcat[@]}" -C -q -e -o beginning -t "$topic")"
}

check_produce_with_each_compression() {
  local topic codec idempotence
  seq 1 2000 | sed 's/$/ some text that can be compressed/' >"$KAFKA_WORK_DIR/lines"
  for idempotence in false true; do
    for codec in none gzip snappy lz4 zstd; do
      topic=$(fresh "kcat-$codec")
      "${kcat[@]}" -P -p 0 -t "$topic" -z "$codec" -X enable.idempotence=$idempotence -l "$KAFKA_WORK_DIR/lines"
      read_all "$topic" | cmp - "$KAFKA_WORK_DIR/lines" || fail "$codec, idempotence $idempotence: records differ"
    done
  done
}

check_keys_headers_and_null_values() {
  local topic
  topic=$(fresh kcat)
  printf 'k1:v1\nk2:\n' | "${kcat[@]}" -P -p 0 -t "$topic" -K : -Z -H colour=blue -H size=9
  expect records 'k1 2 colour=blue,size=9
k2 -1 colour=blue,size=9' "$(read_all "$topic" -f '%k %S %h\n')"
}

check_read_by_offset() {
  local topic
  topic=$(fresh kcat)
  seq 0 9 | "${kcat[@]}" -P -p 0 -t "$topic"
  expect "from offset 7" "7 8 9" "$("${kcat[@]}" -C -q -e -t "$topic" -p 0 -o 7 | xargs)"
  expect "last two" "8 9" "$("${kcat[@]}" -C -q -e -t "$topic" -p 0 -o -2 | xargs)"
  expect "three from offset 2" "2 3 4" "$("${kcat[@]}" -C -q -c 3 -t "$topic" -p 0 -o 2 | xargs)"
}

check_read_by_time() {
  local topic between
  topic=$(fresh kcat)
  seq 0 4 | "${kcat[@]}" -P -p 0 -t "$topic"
  sleep 0.1
  between=$(date +%s%3N)
  seq 5 9 | "${kcat[@]}" -P -p 0 -t "$topic"
  expect "offset by time" "$topic [0] offset 5" "$("${kcat[@]}" -Q -t "$topic:0:$between")"
  expect "from a time" "5 6 7 8 9" "$("${kcat[@]}" -C -q -e -t "$topic" -p 0 -o "s@$between" | xargs)"
  expect "until a time" "0 1 2 3 4" "$("${kcat[@]}" -C -q -e -t "$topic" -p 0 -o "s@0" -o "e@$between" | xargs)"
}

check_large_records() {
  local topic
  topic=$(fresh kcat)
  head -c 2700000 /dev/urandom | base64 -w 900000 >"$KAFKA_WORK_DIR/large"
  "${kcat[@]}" -P -p 0 -t "$topic" -l "$KAFKA_WORK_DIR/large"
  read_all "$topic" | cmp - "$KAFKA_WORK_DIR/large"
}

check_group_resumes_at_its_offsets() {
  local topic group
  topic=$(fresh kcat) group=$(fresh kcat-group)
  seq 1 5 | "${kcat[@]}" -P -t "$topic"
  expect "first run" "1 2 3 4 5" "$("${kcat[@]}" -q -e -X auto.offset.reset=earliest -G "$group" "$topic" | sort -n | xargs)"
  seq 6 8 | "${kcat[@]}" -P -t "$topic"
  expect "second run" "6 7 8" "$("${kcat[@]}" -q -e -X auto.offset.reset=earliest -G "$group" "$topic" | sort -n | xargs)"
}

# Start a member of a group: `member TOPIC GROUP NAME`. Its records go to the file NAME, its rebalances to NAME.events.
member() {
  "${kcat[@]}" -u -X auto.offset.reset=earliest -G "$2" "$1" >"$KAFKA_WORK_DIR/$3" 2>"$KAFKA_WORK_DIR/$3.events" &
}
assignments() { [ "$(grep -c 'assigned' "$KAFKA_WORK_DIR/$1.events")" -ge "$2" ]; }

check_group_hands_over() {
  local topic group first
  topic=$(fresh kcat) group=$(fresh kcat-group)
  echo 1 | "${kcat[@]}" -P -t "$topic"
  member "$topic" "$group" first
  first=$!
  eventually 30 grep -q 1 "$KAFKA_WORK_DIR/first"
  member "$topic" "$group" second
  eventually 30 assignments second 1
  eventually 30 assignments first 2
  kill $first
  wait $first || true
  seq 2 20 | "${kcat[@]}" -P -t "$topic"
  eventually 30 grep -q 20 "$KAFKA_WORK_DIR/second"
  expect "records of both members" "$(seq 1 20 | xargs)" "$(cat "$KAFKA_WORK_DIR"/{first,second} | sort -n | xargs)"
}

check_unknown_topic_is_an_error() {
  local output
  output=$(timeout 20 "${kcat[@]}" -C -e -X allow.auto.create.topics=false -t "$(fresh kcat)" 2>&1) && fail "no error"
  grep -qi 'unknown topic' <<<"$output" || fail "$output"
}

check_transaction_commits() {
  local topic
  topic=$(fresh kcat)
  seq 1 3 | "${kcat[@]}" -P -p 0 -t "$topic" -m 60 -X transactional.id="$topic"
  # The marker can be written after the answer to the commit, so wait for the records instead of reading to the end.
  expect records "1 2 3" "$("${kcat[@]}" -C -q -c 3 -p 0 -o beginning -t "$topic" | xargs)"
}

"check_$1"
