#!/usr/bin/env bash
# Sets up what the reader of docs/guides/kafka.md has: Kafka's scripts in bin/, the page's files in home/, a Kafka in use
# and an empty one. The arguments are the folders with the jars of Kafka and of MirrorMaker.
# The brokers end with the namespaces of guides.rs.
set -euo pipefail
PATH=$PWD/bin:$PATH

# A block whose first line is `# NAME.EXTENSION` is a file.
awk '/^```/ { file = ""; first = NR + 1 } NR == first && /^# [a-z0-9]+\.[a-z]+$/ { file = "home/" $2 } file { print > file }' \
    "$(dirname "$0")/../../../../docs/guides/kafka.md"

while read -r name class jars; do
    cat > "bin/$name.sh" << END
#!/bin/sh
exec '$(command -v java)' -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xmx512m \\
    -Dorg.slf4j.simpleLogger.defaultLogLevel=error -cp '$jars/*' $class "\$@"
END
    chmod +x "bin/$name.sh"
done << END
connect-mirror-maker org.apache.kafka.connect.mirror.MirrorMaker $2
kafka-acls org.apache.kafka.tools.AclCommand $1
kafka-configs org.apache.kafka.tools.ConfigCommand $1
kafka-consumer-groups org.apache.kafka.tools.consumer.group.ConsumerGroupCommand $1
kafka-server-start kafka.Kafka $1
kafka-storage kafka.tools.StorageTool $1
kafka-topics org.apache.kafka.tools.TopicCommand $1
END

start_kafka() {
    local port=$1 controller=127.0.0.1:$(($1 + 1))
    cat > "$port.properties" << END
process.roles=broker,controller
node.id=1
log.dirs=$PWD/kafka-$port
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://$controller
controller.listener.names=CONTROLLER
controller.quorum.voters=1@$controller
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
offsets.topic.replication.factor=1
# These only save time and memory.
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
log.cleaner.dedupe.buffer.size=4194304
END
    kafka-storage.sh format --config "$port.properties" --cluster-id "guide-from-kafka-${port}A"
    kafka-server-start.sh "$port.properties" &
}

old=127.0.0.1:9092
start_kafka 9092
start_kafka 9192
# Kafka's tools wait up to a minute for their broker.
create=(kafka-topics.sh --bootstrap-server "$old" --create --config compression.type=lz4)
"${create[@]}" --topic orders --partitions 2 --config retention.ms=604800000
"${create[@]}" --topic prices --config cleanup.policy=compact
allow=(kafka-acls.sh --bootstrap-server "$old" --add --allow-principal User:shop)
"${allow[@]}" --producer --idempotent --consumer --topic orders --group billing
"${allow[@]}" --operation WRITE --transactional-id till- --resource-pattern-type PREFIXED
for partition in 0 1; do
    seq -f "customer-$partition:order %g" 500 | kcat -b $old -P -t orders -p $partition -K : -H via=web
done
printf 'tea:3\nmilk:1\ntea:4\nrum:9\nrum:\n' | kcat -b $old -P -t prices -K : -Z
printf 'ann:signed in\nbob:bought\n' | kcat -b $old -P -t events -K :
timeout 90 kcat -b $old -G billing -X auto.offset.reset=earliest -e -q orders > /dev/null
