import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.pulsar.sink.PulsarSink;
import org.apache.flink.connector.pulsar.sink.PulsarSinkOptions;
import org.apache.flink.connector.pulsar.source.PulsarSource;
import org.apache.flink.connector.pulsar.source.enumerator.cursor.StartCursor;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** For each message of the topic words, writes the word and its count so far to the topic counts. Argument: service URL. */
public class RunningCount {
    public static void main(String[] args) throws Exception {
        String url = args[0];
        PulsarSource<String> source = PulsarSource.builder().setServiceUrl(url).setTopics("words")
                .setSubscriptionName("flink").setStartCursor(StartCursor.earliest())
                .setDeserializationSchema(new SimpleStringSchema()).build();
        PulsarSink<String> sink = PulsarSink.builder().setServiceUrl(url).setTopics("counts")
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setConfig(PulsarSinkOptions.PULSAR_WRITE_TRANSACTION_TIMEOUT, 120_000L)
                .setSerializationSchema(new SimpleStringSchema()).build();

        StreamExecutionEnvironment flink = StreamExecutionEnvironment.createLocalEnvironment(2);
        flink.enableCheckpointing(1000);
        flink.fromSource(source, WatermarkStrategy.noWatermarks(), "words")
                .map(word -> Tuple2.of(word, 1)).returns(Types.TUPLE(Types.STRING, Types.INT))
                .keyBy(count -> count.f0).sum(1)
                .map(count -> count.f0 + " " + count.f1)
                .sinkTo(sink);
        flink.execute("running count");
    }
}
