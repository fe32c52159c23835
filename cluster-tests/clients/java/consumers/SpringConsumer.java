import java.util.concurrent.atomic.AtomicBoolean;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;

/** Prints what its listeners receive: SpringConsumer --spring.amqp.rabbitmq.port=PORT. It runs until its parent ends. */
@EnableAutoConfiguration
public class SpringConsumer {
    private final AtomicBoolean hasHung = new AtomicBoolean();

    public static void main(String[] arguments) {
        ProcessHandle.current().parent().orElseThrow().onExit().thenRun(() -> Runtime.getRuntime().halt(0));
        SpringApplication.run(SpringConsumer.class, arguments);
    }

    @RabbitListener(queues = "jms-results")
    void fromQuorumQueue(Message message) {
        print("jms-results", message);
    }

    @RabbitListener(queues = "one-replica")
    void fromStream(Message message) {
        print("one-replica", message);
    }

    /** The prefetched jobs together take longer than the queue's consumer timeout, and so does one job alone, once. */
    @RabbitListener(queues = "slow")
    void fromClassicQueue(Message message) throws InterruptedException {
        boolean hangs = new String(message.getBody()).equals("hang") && !hasHung.getAndSet(true);
        Thread.sleep(hangs ? 10_000 : 50);
        print("slow", message);
    }

    private static void print(String queue, Message message) {
        System.out.println("received " + queue + " " + new String(message.getBody()));
    }
}
