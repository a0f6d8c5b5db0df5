import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.source.SourceConnector;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.source.SourceTask;

/** A Kafka Connect source that publishes the lines of {@code file} to {@code topic}, from its stored position. */
public final class LineSource extends SourceConnector {
    private Map<String, String> settings;

    @Override public String version() { return "1"; }
    @Override public ConfigDef config() { return new ConfigDef(); }
    @Override public Class<? extends Task> taskClass() { return Reader.class; }
    @Override public List<Map<String, String>> taskConfigs(int limit) { return List.of(settings); }
    @Override public void start(Map<String, String> settings) { this.settings = settings; }
    @Override public void stop() {}

    public static final class Reader extends SourceTask {
        private static final Map<String, String> PARTITION = Map.of("source", "lines");
        private List<String> lines;
        private String topic;
        private int next;

        @Override
        public void start(Map<String, String> settings) {
            topic = settings.get("topic");
            var stored = context.offsetStorageReader().offset(PARTITION);
            next = stored == null ? 0 : ((Number) stored.get("next")).intValue();
            try {
                lines = Files.readAllLines(Path.of(settings.get("file")));
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }

        @Override
        public List<SourceRecord> poll() throws InterruptedException {
            Thread.sleep(50);
            var records = new ArrayList<SourceRecord>();
            for (; next < lines.size() && records.size() < 100; next++) {
                records.add(new SourceRecord(PARTITION, Map.of("next", next + 1), topic, Schema.STRING_SCHEMA, lines.get(next)));
            }
            return records.isEmpty() ? null : records;
        }

        @Override public String version() { return "1"; }
        @Override public void stop() {}
    }
}
