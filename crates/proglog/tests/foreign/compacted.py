"""kafka-python and librdkafka read a compacted topic to its end, and print its records."""

import sys

import confluent_kafka
from kafka import KafkaConsumer, TopicPartition

server, topic = sys.argv[1:]

consumer, place = KafkaConsumer(bootstrap_servers=server), TopicPartition(topic, 0)
consumer.assign([place])
consumer.seek_to_beginning(place)
end, records = consumer.end_offsets([place])[place], []
while consumer.position(place) < end:
    records += [(one.offset, one.key, one.value) for one in consumer.poll(1000).get(place, [])]

other = confluent_kafka.Consumer({"bootstrap.servers": server, "group.id": "g", "enable.partition.eof": True})
other.assign([confluent_kafka.TopicPartition(topic, 0, confluent_kafka.OFFSET_BEGINNING)])
again = []
while not (one := other.poll(30)).error():
    again.append((one.offset(), one.key(), one.value()))
assert again == records

for offset, key, value in records:
    print(offset, key.decode(), value.decode())
