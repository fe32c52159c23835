import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Connection;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.Delivery;
import com.rabbitmq.client.MessageProperties;
import com.rabbitmq.client.ShutdownSignalException;
import java.io.IOException;
import java.util.Random;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Turns each job into one result, in a transaction: Worker PORTS SOURCE TARGET. It runs until its parent ends. */
public class Worker {
    public static void main(String[] arguments) throws InterruptedException {
        ProcessHandle.current().parent().orElseThrow().onExit().thenRun(() -> System.exit(0));
        String[] ports = arguments[0].split(",");

        ConnectionFactory factory = new ConnectionFactory();
        factory.setHost("127.0.0.1");
        // A recovered channel drops the acknowledgements of earlier deliveries, and would commit their results alone.
        factory.setAutomaticRecoveryEnabled(false);
        while (true) {
            factory.setPort(Integer.parseInt(ports[new Random().nextInt(ports.length)]));
            try (Connection connection = factory.newConnection()) {
                work(connection.createChannel(), arguments[1], arguments[2]);
            } catch (IOException | TimeoutException | ShutdownSignalException interrupted) {
                // An interrupted commit needs no repair: its job comes again only if it has no result.
                Thread.sleep(100);
            }
        }
    }

    private static void work(Channel channel, String source, String target) throws IOException, InterruptedException {
        BlockingQueue<Delivery> jobs = new LinkedBlockingQueue<>();
        channel.basicQos(5);
        channel.txSelect();
        channel.basicConsume(source, false, (tag, job) -> jobs.add(job), tag -> channel.abort());

        while (channel.isOpen()) {
            Delivery job = jobs.poll(100, TimeUnit.MILLISECONDS);
            if (job != null) {
                byte[] result = (new String(job.getBody()) + " java").getBytes();
                channel.basicPublish("", target, MessageProperties.PERSISTENT_BASIC, result);
                channel.basicAck(job.getEnvelope().getDeliveryTag(), false);
                channel.txCommit();
            }
        }
    }
}
