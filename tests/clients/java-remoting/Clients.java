import java.nio.charset.StandardCharsets;
import java.util.UUID;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.RPCHook;

/** Makes clients with default settings, each with its own connections. They sign if the property {@code access-key} is set. */
record Clients(String nameServers) {
    /** The default of 3 s is too short for a busy test machine. */
    private static final int TIMEOUT_MS = 20_000;

    private static RPCHook signer() {
        String key = System.getProperty("access-key");
        return key == null ? null : new AclClientRPCHook(new SessionCredentials(key, System.getProperty("secret-key")));
    }

    private <T extends ClientConfig> T configure(T client) {
        client.setNamesrvAddr(nameServers);
        client.setInstanceName(UUID.randomUUID().toString());
        client.setMqClientApiTimeout(TIMEOUT_MS);
        return client;
    }

    private <T extends DefaultMQProducer> T start(T producer) throws MQClientException {
        configure(producer).setSendMsgTimeout(TIMEOUT_MS);
        producer.start();
        return producer;
    }

    DefaultMQProducer producer(String group) throws MQClientException {
        return start(new DefaultMQProducer(group, signer()));
    }

    TransactionMQProducer producer(String group, TransactionListener listener) throws MQClientException {
        var producer = new TransactionMQProducer(group, signer());
        producer.setTransactionListener(listener);
        return start(producer);
    }

    DefaultMQPushConsumer pushConsumer(String group) {
        return configure(new DefaultMQPushConsumer(group, signer(), new AllocateMessageQueueAveragely()));
    }

    DefaultLitePullConsumer pullConsumer(String group) {
        return configure(new DefaultLitePullConsumer(group, signer()));
    }

    static Message message(String topic, String body) {
        return new Message(topic, body.getBytes(StandardCharsets.UTF_8));
    }

    static String body(Message message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }
}
