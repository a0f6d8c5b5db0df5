import java.io.IOException;
import java.nio.charset.StandardCharsets;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.RichFilterFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.pulsar.sink.PulsarSink;
import org.apache.flink.connector.pulsar.sink.PulsarSinkOptions;
import org.apache.flink.connector.pulsar.source.PulsarSource;
import org.apache.flink.connector.pulsar.source.enumerator.cursor.StartCursor;
import org.apache.flink.connector.pulsar.source.reader.deserializer.PulsarDeserializationSchema;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.Collector;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;

/** For each message of the topic words, writes the word and its count so far to the topic counts. Argument: service URL. */
public class RunningCount {
    /** A word, with the partition and the id of its message. */
    public static class Word {
        public String text;
        public String partition;
        public byte[] id;
    }

    static class ReadWord implements PulsarDeserializationSchema<Word> {
        private static final long serialVersionUID = 1;

        @Override
        public void deserialize(Message<byte[]> message, Collector<Word> out) {
            Word word = new Word();
            word.text = new String(message.getData(), StandardCharsets.UTF_8);
            word.partition = message.getTopicName();
            word.id = message.getMessageId().toByteArray();
            out.collect(word);
        }

        @Override
        public TypeInformation<Word> getProducedType() {
            return Types.POJO(Word.class);
        }
    }

    /** After a reconnect, the source emits its unacknowledged messages again. Ids increase within a partition. */
    static class DropRedelivered extends RichFilterFunction<Word> {
        private static final long serialVersionUID = 1;

        @Override
        public boolean filter(Word word) throws IOException {
            ValueState<byte[]> last = getRuntimeContext().getState(new ValueStateDescriptor<>("last id", byte[].class));
            if (last.value() != null && MessageId.fromByteArray(word.id).compareTo(MessageId.fromByteArray(last.value())) <= 0) {
                return false;
            }
            last.update(word.id);
            return true;
        }
    }

    public static void main(String[] args) throws Exception {
        String url = args[0];
        PulsarSource<Word> source = PulsarSource.builder().setServiceUrl(url).setTopics("words")
                .setSubscriptionName("flink").setStartCursor(StartCursor.earliest())
                .setDeserializationSchema(new ReadWord()).build();
        PulsarSink<String> sink = PulsarSink.builder().setServiceUrl(url).setTopics("counts")
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setConfig(PulsarSinkOptions.PULSAR_WRITE_TRANSACTION_TIMEOUT, 120_000L)
                .setSerializationSchema(new SimpleStringSchema()).build();

        StreamExecutionEnvironment flink = StreamExecutionEnvironment.createLocalEnvironment(2);
        flink.enableCheckpointing(1000);
        flink.fromSource(source, WatermarkStrategy.noWatermarks(), "words")
                .keyBy(word -> word.partition).filter(new DropRedelivered())
                .map(word -> Tuple2.of(word.text, 1)).returns(Types.TUPLE(Types.STRING, Types.INT))
                .keyBy(count -> count.f0).sum(1)
                .map(count -> count.f0 + " " + count.f1)
                .sinkTo(sink);
        flink.execute("running count");
    }
}
