import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Takes three records at a time. It renews offset 1 once, releases offset 2 once, and prints each offset and delivery count. */
public final class ShareWorker {
    private ShareWorker() {}

    /** The arguments are the address, the group, the topic and the number of records to accept. */
    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", arguments[0],
                "group.id", arguments[1],
                "max.poll.records", 3,
                "share.acquire.mode", "record_limit",
                "share.acknowledgement.mode", "explicit");
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(arguments[2]));
            boolean hasRenewed = false;
            for (int left = Integer.parseInt(arguments[3]); left > 0; ) {
                var records = consumer.poll(Duration.ofSeconds(1));
                if (records.count() > 3) {
                    throw new AssertionError(records.count() + " records exceed the limit");
                }
                for (var record : records) {
                    short count = record.deliveryCount().orElseThrow();
                    if (record.offset() == 1 && !hasRenewed) {
                        hasRenewed = true;
                        consumer.acknowledge(record, AcknowledgeType.RENEW);
                    } else if (record.offset() == 2 && count == 1) {
                        consumer.acknowledge(record, AcknowledgeType.RELEASE);
                    } else {
                        consumer.acknowledge(record);
                        System.out.println(record.offset() + ":" + count);
                        left--;
                    }
                }
                consumer.commitSync().values().forEach(error -> error.ifPresent(it -> {
                    throw it;
                }));
            }
        }
    }
}
