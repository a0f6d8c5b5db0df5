import java.util.Properties;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

/** Counts equal values exactly once, and emits every update. Arguments: brokers, source, sink, state directory. */
public final class CountValues {
    public static void main(String[] arguments) {
        var settings = new Properties();
        settings.put("application.id", "count");
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("state.dir", arguments[3]);
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        settings.put("statestore.cache.max.bytes", 0);
        settings.put("repartition.purge.interval.ms", 1000);
        settings.put("session.timeout.ms", 10_000);
        settings.put("max.poll.records", 100);

        var builder = new StreamsBuilder();
        builder.<String, String>stream(arguments[1])
                .groupBy((key, value) -> value)
                .count()
                .toStream()
                // The delay keeps the job busy, so that a kill interrupts a transaction.
                .peek((key, count) -> LockSupport.parkNanos(1_000_000))
                .mapValues(count -> Long.toString(count))
                .to(arguments[2]);
        var streams = new KafkaStreams(builder.build(), settings);
        streams.setStateListener((state, previous) -> {
            if (state == KafkaStreams.State.ERROR) {
                Runtime.getRuntime().halt(1);
            }
        });
        streams.start();
    }
}
