#!/usr/bin/env bash
# Checks with Kafka's command line tools: `kafka-tools.sh CHECK`.
# `kafka-tools.sh java CHECK` runs a check of java/Checks.java with the same configuration.
. ./common.sh

# Client configuration for every Java program.
config=$KAFKA_WORK_DIR/client.properties
if [ ! -e "$config" ]; then
  {
    echo "bootstrap.servers=$KAFKA_BOOTSTRAP"
    if [ -n "${KAFKA_TLS_DIR:-}" ]; then
      cat "$KAFKA_TLS_DIR/client.pem" "$KAFKA_TLS_DIR/client-key.pem" >"$KAFKA_WORK_DIR/client-both.pem"
      echo "security.protocol=SSL"
      echo "ssl.truststore.type=PEM"
      echo "ssl.truststore.location=$KAFKA_TLS_DIR/ca.pem"
      echo "ssl.keystore.type=PEM"
      echo "ssl.keystore.location=$KAFKA_WORK_DIR/client-both.pem"
    fi
  } >"$config"
fi

# The options make a short-lived JVM start faster.
java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xshare:auto -Xmx512m -Dorg.slf4j.simpleLogger.defaultLogLevel=error
  -cp "$KAFKA_CLASSPATH")
server=(--bootstrap-server "$KAFKA_BOOTSTRAP" --command-config "$config")

tool() { "${java[@]}" "org.apache.kafka.tools.$1" "${server[@]}" "${@:2}"; }
topics() { tool TopicCommand "$@"; }
configs() { tool ConfigCommand "$@"; }
groups() { tool consumer.group.ConsumerGroupCommand "$@"; }
offsets() { tool GetOffsetShell "$@"; }
produce() { tool ConsoleProducer "$@"; }
consume() { tool consumer.ConsoleConsumer --timeout-ms 20000 "$@"; }
# Offsets 0 to N-1 of a new topic with one partition.
topic_with_records() {
  topics --create --topic "$1" --partitions 1
  seq 1 "$2" | produce --topic "$1"
}

check_topics() {
  local topic output
  topic=$(fresh tools)
  topics --create --topic "$topic" --partitions 2 --config retention.ms=3600000
  topics --list | matches -x "$topic" || fail "not listed"
  output=$(topics --describe --topic "$topic")
  grep -q "PartitionCount: 2" <<<"$output" || fail "$output"
  grep -q "retention.ms=3600000" <<<"$output" || fail "$output"
  grep -q "segment.bytes" <<<"$output" && fail "a default looks changed: $output"
  topics --alter --topic "$topic" --partitions 3
  output=$(topics --describe --topic "$topic")
  expect "partitions with a leader" 3 "$(grep -c 'Leader: [0-9]' <<<"$output")"
  topics --create --topic "$topic" >"$KAFKA_WORK_DIR/again" 2>&1 && fail "created twice"
  grep -q "already exists" "$KAFKA_WORK_DIR/again" || fail "$(cat "$KAFKA_WORK_DIR/again")"
  topics --delete --topic "$topic"
  topics --list | matches -x "$topic" && fail "still listed"
  return 0
}

check_console_producer_and_consumer() {
  local topic
  topic=$(fresh tools)
  topics --create --topic "$topic" --partitions 1
  printf 'h1:x\tk1\tone\nh1:y\tk2\ttwo\n' |
    produce --topic "$topic" --compression-codec zstd --reader-property parse.key=true --reader-property parse.headers=true
  expect records 'h1:x k1 one
h1:y k2 two' "$(consume --topic "$topic" --from-beginning --max-messages 2 --formatter-property print.key=true \
    --formatter-property print.headers=true | tr '\t' ' ')"
  expect "from offset 1" two "$(consume --topic "$topic" --partition 0 --offset 1 --max-messages 1)"
}

check_topic_configs() {
  local topic entity output
  topic=$(fresh tools)
  entity=(--entity-type topics --entity-name "$topic")
  topics --create --topic "$topic" --partitions 1
  configs "${entity[@]}" --alter --add-config retention.ms=7200000,cleanup.policy=compact
  output=$(configs "${entity[@]}" --describe)
  grep -q 'retention.ms=7200000' <<<"$output" || fail "$output"
  grep -q 'cleanup.policy=compact' <<<"$output" || fail "$output"
  configs "${entity[@]}" --alter --delete-config retention.ms
  output=$(configs "${entity[@]}" --describe)
  grep -q 'retention.ms=7200000' <<<"$output" && fail "$output"
  output=$(configs "${entity[@]}" --describe --all)
  grep -q 'max.message.bytes=' <<<"$output" || fail "$output"
  configs "${entity[@]}" --alter --add-config no.such.setting=1 && fail "unknown setting accepted"
  return 0
}

check_brokers() {
  local broker
  broker=$(tool BrokerApiVersionsCommand | grep -oE 'id: [0-9]+' | head -n 1 | cut -c5-)
  [ -n "$broker" ] || fail "no broker listed"
  configs --entity-type brokers --entity-name "$broker" --describe --all | matches broker.rack= || fail "no settings"
}

check_offsets() {
  local topic
  topic=$(fresh tools)
  topic_with_records "$topic" 5
  expect latest "$topic:0:5" "$(offsets --topic "$topic")"
  expect earliest "$topic:0:0" "$(offsets --topic "$topic" --time earliest)"
  offsets --topic "$topic" --time max-timestamp | matches -E "^$topic:0:[0-4]$" || fail "no offset for the greatest time"
  expect "by time" "$topic:0:0" "$(offsets --topic "$topic" --time 1)"
}

check_delete_records() {
  local topic
  topic=$(fresh tools)
  topic_with_records "$topic" 5
  echo "{\"version\":1,\"partitions\":[{\"topic\":\"$topic\",\"partition\":0,\"offset\":3}]}" >"$KAFKA_WORK_DIR/delete.json"
  tool DeleteRecordsCommand --offset-json-file "$KAFKA_WORK_DIR/delete.json" | matches 'low_watermark: 3' || fail "not deleted"
  expect earliest "$topic:0:3" "$(offsets --topic "$topic" --time earliest)"
  expect records "4 5" "$(consume --topic "$topic" --from-beginning --max-messages 2 | xargs)"
}

check_groups() {
  local topic group output
  topic=$(fresh tools) group=$(fresh tools-group)
  topic_with_records "$topic" 5
  consume --topic "$topic" --group "$group" --from-beginning --max-messages 5 >&2
  groups --list | matches -x "$group" || fail "not listed"
  groups --list --state | grep "$group" | matches Empty || fail "not listed with its state"
  output=$(groups --describe --group "$group")
  grep -qE "$group +$topic +0 +5 +5 +0 " <<<"$output" || fail "$output"
  groups --describe --group "$group" --state | matches Empty || fail "no state"
  groups --describe --group "$group" --members
  groups --group "$group" --reset-offsets --to-offset 2 --topic "$topic" --execute
  expect "after the reset" "3 4 5" "$(consume --topic "$topic" --group "$group" --max-messages 3 | xargs)"
  groups --group "$group" --reset-offsets --to-earliest --topic "$topic" --execute
  groups --group "$group" --delete-offsets --topic "$topic" | matches "Successful" || fail "offsets not deleted"
  groups --delete --group "$group" | matches "successful" || fail "not deleted"
  groups --list | matches -x "$group" && fail "still listed"
  return 0
}

check_describe_active_group() {
  local topic group member protocol output
  topic=$(fresh tools)
  topic_with_records "$topic" 5
  for protocol in classic consumer; do
    group=$(fresh "tools-$protocol")
    "${java[@]}" org.apache.kafka.tools.consumer.ConsoleConsumer "${server[@]}" --topic "$topic" --group "$group" \
      --from-beginning --command-property "group.protocol=$protocol" >"$KAFKA_WORK_DIR/member" &
    member=$!
    eventually 30 grep -q 5 "$KAFKA_WORK_DIR/member"
    output=$(groups --describe --group "$group" --members --verbose)
    grep -qE "$group .*$topic" <<<"$output" || fail "$protocol: $output"
    output=$(groups --describe --group "$group" --state)
    grep -q Stable <<<"$output" || fail "$protocol: $output"
    groups --delete --group "$group" | matches -iE 'not empty|non.?empty' || fail "$protocol: active group deleted"
    kill $member
    wait $member || true
  done
}

check_producer_performance() {
  local topic
  topic=$(fresh tools)
  topics --create --topic "$topic" --partitions 3
  "${java[@]}" org.apache.kafka.tools.ProducerPerformance --topic "$topic" --num-records 50000 --record-size 1000 --throughput -1 \
    --command-config "$config" --command-property compression.type=lz4
  expect records 50000 "$(offsets --topic "$topic" | awk -F: '{ sum += $3 } END { print sum }')"
}

check_verifiable_producer_and_consumer() {
  local topic group
  topic=$(fresh tools) group=$(fresh tools-group)
  topics --create --topic "$topic" --partitions 3
  tool VerifiableProducer --topic "$topic" --max-messages 1000 | tail -n 1 | grep '"acked":1000' || fail "not all acknowledged"
  tool VerifiableConsumer --topic "$topic" --group-id "$group" --max-messages 1000 --reset-policy earliest --verbose \
    >"$KAFKA_WORK_DIR/consumed"
  expect records 1000 "$(grep -c '"name":"record_data"' "$KAFKA_WORK_DIR/consumed")"
}

check_transactions() {
  local topic
  topic=$(fresh tools)
  topics --create --topic "$topic" --partitions 1
  "${java[@]}" org.apache.kafka.tools.ProducerPerformance "${server[@]}" --topic "$topic" --num-records 10 \
    --record-size 10 --throughput -1 --transactional-id "$topic" --transaction-duration-ms 60000
  is_complete() { tool TransactionsCommand list | matches -E "^$topic\s.*CompleteCommit"; }
  eventually 60 is_complete
  tool TransactionsCommand describe --transactional-id "$topic" | matches -E "\s$topic\s.*CompleteCommit" || fail "not described"
  expect "lines about producers" 2 "$(tool TransactionsCommand describe-producers --topic "$topic" --partition 0 | grep -c .)"
  expect "lines about hanging transactions" 1 "$(tool TransactionsCommand find-hanging --topic "$topic" | grep -c .)"
  tool TransactionsCommand forceTerminateTransaction --transactionalId "$topic"
}

# Kafka's own test for servers that are not the newest Kafka.
check_client_compatibility_test() {
  local topic brokers acls=true
  topic=$(fresh tools)
  topics --create --topic "$topic" --partitions 1
  tool BrokerApiVersionsCommand >"$KAFKA_WORK_DIR/apis"
  brokers=$(grep -c 'id: [0-9]' "$KAFKA_WORK_DIR/apis")
  grep -q 'DescribeAcls(29): UNSUPPORTED' "$KAFKA_WORK_DIR/apis" && acls=false
  topics --delete --if-exists --topic newtopic # the test creates it, and leaves it behind
  "${java[@]}" org.apache.kafka.tools.ClientCompatibilityTest --bootstrap-server "$KAFKA_BOOTSTRAP" --topic "$topic" \
    --num-cluster-nodes "$brokers" --cluster-id-supported true --create-topics-supported true \
    --describe-configs-supported true --describe-acls-supported $acls --offsets-for-times-supported true \
    --idempotent-producer-supported true --expect-record-too-large-exception false
}

if [ "$1" = java ]; then
  "${java[@]}" Checks "$config" "$2"
else
  "check_$1"
fi
