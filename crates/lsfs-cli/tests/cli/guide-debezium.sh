#!/usr/bin/env bash
# Sets up what the reader of docs/guides/debezium.md has: a running PostgreSQL, Connect's script in bin/, and the connector and the
# page's files in home/. The arguments are the folders with the jars of Kafka and of Debezium, and with PostgreSQL's programs.
# PostgreSQL ends with the namespaces of guides.rs.
set -euo pipefail
tests=$(dirname "$0")

# A block whose first line is a comment with a file's name is that file.
awk '/^```/ { file = ""; first = NR + 1 } NR == first && /^(#|--) [a-z]+\.[a-z]+$/ { file = "home/" $2 } file { print > file }' \
    "$tests/../../../../docs/guides/debezium.md"
cp "$tests"/debezium/{more.sql,same.sh} home/

mkdir -p home/plugins/debezium
cp "$2"/*.jar home/plugins/debezium/
cat > bin/connect-standalone.sh << END
#!/bin/sh
exec '$(command -v java)' -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xmx512m \\
    -Dorg.slf4j.simpleLogger.defaultLogLevel=warn -cp '$1/*' org.apache.kafka.connect.cli.ConnectStandalone "\$@"
END
chmod +x bin/connect-standalone.sh
ln -s "$3"/{createdb,psql} bin/

# PostgreSQL refuses root, which is the only user here. A further namespace gives it another id.
as_nobody=(unshare --map-user=65534 --map-group=65534)
"${as_nobody[@]}" "$3/initdb" --pgdata postgres --username postgres --auth trust --encoding UTF8 --no-locale --no-sync
"${as_nobody[@]}" "$3/pg_ctl" start --pgdata postgres --log postgres.log \
    --options '-c wal_level=logical -c listen_addresses=127.0.0.1 -c unix_socket_directories= -c fsync=off -c dynamic_shared_memory_type=mmap'
