import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSConsumer;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.JMSProducer;
import jakarta.jms.Message;
import org.apache.qpid.jms.JmsConnectionFactory;

/** Prints each job of the queue `jms`, and sends it on by plain names: JmsConsumer URIS. It runs until its parent ends. */
public class JmsConsumer {
    public static void main(String[] arguments) throws JMSException {
        ProcessHandle.current().parent().orElseThrow().onExit().thenRun(() -> Runtime.getRuntime().halt(0));
        ConnectionFactory factory = new JmsConnectionFactory("guest", "guest", "failover:(" + arguments[0] + ")");

        try (JMSContext context = factory.createContext(JMSContext.CLIENT_ACKNOWLEDGE)) {
            JMSConsumer consumer = context.createConsumer(context.createQueue("jms"));
            JMSProducer producer = context.createProducer();
            while (true) {
                Message job = consumer.receive();
                String number = new String(job.getBody(byte[].class));
                producer.send(context.createQueue("jms-results"), number.getBytes());
                producer.send(context.createTopic("without-subscribers"), number);
                System.out.println("received jms " + number);
                job.acknowledge();
            }
        }
    }
}
