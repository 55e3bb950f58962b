import io.aeron.Aeron;
import io.aeron.AeronVersion;
import io.aeron.cluster.client.AeronCluster;
import io.aeron.cluster.client.EgressListener;
import io.aeron.logbuffer.Header;
import java.util.Arrays;
import java.util.Locale;
import java.util.Random;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.TimeUnit;
import org.agrona.BufferUtil;
import org.agrona.DirectBuffer;
import org.agrona.concurrent.AgentInvoker;
import org.agrona.concurrent.BusySpinIdleStrategy;
import org.agrona.concurrent.IdleStrategy;
import org.agrona.concurrent.NoOpLock;
import org.agrona.concurrent.SleepingMillisIdleStrategy;
import org.agrona.concurrent.UnsafeBuffer;
import org.agrona.concurrent.YieldingIdleStrategy;

/**
 * An open-loop load for an Aeron cluster. Latency counts from the scheduled send time, as in `tercet bench`.
 * One thread runs the publisher, the subscriber and their media driver. Over IPC, they use the node's driver.
 *
 * <p>Arguments: number of members, leader's ingress port, own port, driver's directory, bytes of an event,
 * and the transport ("udp" or "ipc").
 * Prints "ready" and Aeron's version. Then each line of the standard input starts a run:
 * "RATE HAS_SUBSCRIBER WARMUP_SECONDS SECONDS". Rate 0 keeps one event in flight. The answer is a line of JSON.
 */
public final class Load {
    /** The most events in flight, as in `tercet bench`. */
    private static final int WINDOW = 16384;
    private static final int EVENTS_PER_TURN_MAX = 256;
    /** The node's own IPC streams have ids next to the default egress stream, and must not get replies. */
    private static final int EGRESS_STREAM_BASE = 1000;
    /** The client's conductor only does housekeeping, so it stays out of most turns. */
    private static final long CONDUCTOR_INTERVAL_NS = TimeUnit.MILLISECONDS.toNanos(10);
    /** Late events can still be sent for this long after the end of a run. */
    private static final long GRACE_NS = TimeUnit.SECONDS.toNanos(1);
    private static final long TIMEOUT_NS = TimeUnit.SECONDS.toNanos(60);
    /** Even over IPC, a round trip takes over 0.5 microseconds: it crosses cores twice, and writes to a file. */
    private static final int ROUND_TRIPS_PER_SECOND_MAX = 2_000_000;

    private final boolean isIpc;
    /** Null over IPC. */
    private final AgentInvoker driver;
    private final Aeron aeron;
    private final IdleStrategy idle;
    private final UnsafeBuffer event;
    private final Receiver acknowledgements = new Receiver();
    private final Receiver deliveries = new Receiver();
    private final AeronCluster publisher;
    private final AeronCluster subscriber;
    private long conductorDueNs;

    // These fields describe the current run. It warms up from startNs, and measures from beginNs to endNs.
    private long startNs;
    private long beginNs;
    private long endNs;
    private double intervalNs;
    private boolean hasSubscriber;
    private long sent;

    public static void main(String[] args) throws Exception {
        BlockingQueue<String> input = Input.watch();
        Load load = new Load(Integer.parseInt(args[0]), Integer.parseInt(args[1]), Integer.parseInt(args[2]),
            args[3], Integer.parseInt(args[4]), args[5].equals("ipc"));
        System.out.println("ready " + AeronVersion.VERSION);
        while (true) {
            String[] words = input.take().split(" ");
            System.out.println(load.run(Integer.parseInt(words[0]), Boolean.parseBoolean(words[1]),
                Double.parseDouble(words[2]), Double.parseDouble(words[3])));
        }
    }

    private Load(int members, int leaderPort, int ownPort, String driverDirectory, int eventBytes, boolean isIpc) {
        this.isIpc = isIpc;
        if (isIpc) {
            driver = null;
        } else {
            driver = LocalDriver.launch(driverDirectory).sharedAgentInvoker();
            driver.start();
        }
        aeron = Aeron.connect(new Aeron.Context()
            .aeronDirectoryName(driverDirectory)
            .useConductorAgentInvoker(true)
            .driverAgentInvoker(driver)
            .clientLock(NoOpLock.INSTANCE));
        // A single node has another core. Three nodes share the core of the load.
        idle = members == 1 ? BusySpinIdleStrategy.INSTANCE : YieldingIdleStrategy.INSTANCE;

        byte[] body = new byte[eventBytes];
        new Random(1).nextBytes(body);
        event = new UnsafeBuffer(BufferUtil.allocateDirectAligned(eventBytes, 64));
        event.putBytes(0, body);

        publisher = connect(leaderPort, ownPort, 1, acknowledgements);
        subscriber = members == 1 ? connect(leaderPort, ownPort, 2, deliveries) : null;
        if (subscriber != null) {
            sendFirst(subscriber, EchoService.SUBSCRIBE);
        }
        sendFirst(publisher, EchoService.PUBLISH);
        while (acknowledgements.received == 0) {
            turn(System.nanoTime());
        }
    }

    private AeronCluster connect(int leaderPort, int ownPort, int stream, EgressListener listener) {
        return AeronCluster.connect(new AeronCluster.Context()
            .aeron(aeron)
            .agentInvoker(driver)
            .ingressChannel(isIpc ? "aeron:ipc" : "aeron:udp")
            .ingressEndpoints(isIpc ? null : "0=" + LocalDriver.HOST + ":" + leaderPort)
            .isIngressExclusive(true)
            // Both sessions have the same channel, so the driver polls only one socket.
            .egressChannel(isIpc ? "aeron:ipc" : "aeron:udp?endpoint=" + LocalDriver.HOST + ":" + ownPort)
            .egressStreamId(EGRESS_STREAM_BASE + stream)
            .egressListener(listener)
            .messageTimeoutNs(TIMEOUT_NS)
            .idleStrategy(new SleepingMillisIdleStrategy()));
    }

    private void sendFirst(AeronCluster session, byte kind) {
        event.putByte(EchoService.KIND_OFFSET, kind);
        while (session.offer(event, 0, event.capacity()) < 0) {
            turn(System.nanoTime());
        }
    }

    private String run(int rate, boolean hasSubscriber, double warmupSeconds, double seconds) {
        this.hasSubscriber = hasSubscriber;
        event.putByte(EchoService.KIND_OFFSET, hasSubscriber ? EchoService.DELIVER : EchoService.PUBLISH);
        int rateMax = rate == 0 ? ROUND_TRIPS_PER_SECOND_MAX : rate;
        int samplesMax = (int) Math.ceil(rateMax * seconds) + 1;
        acknowledgements.reset(samplesMax);
        deliveries.reset(hasSubscriber ? samplesMax : 0);
        sent = 0;
        intervalNs = rate == 0 ? 0 : 1e9 / rate;
        startNs = System.nanoTime();
        beginNs = startNs + (long) (warmupSeconds * 1e9);
        endNs = beginNs + (long) (seconds * 1e9);

        for (long nowNs = startNs; !isFinished(nowNs); nowNs = System.nanoTime()) {
            turn(nowNs);
        }

        Receiver measured = hasSubscriber ? deliveries : acknowledgements;
        // Events that were never sent count too. Otherwise a long pause at the end would not show.
        for (long nowNs = System.nanoTime(); nextDueNs(nowNs) < endNs; sent++) {
            measured.record(nextDueNs(nowNs), nowNs);
        }
        return measured.toJson(seconds);
    }

    /** Returns the scheduled send time of the next event. */
    private long nextDueNs(long nowNs) {
        return intervalNs == 0 ? nowNs : startNs + (long) (sent * intervalNs);
    }

    private boolean hasEventsToSend(long nowNs) {
        return nextDueNs(nowNs) < endNs && nowNs < endNs + GRACE_NS;
    }

    private boolean isFinished(long nowNs) {
        return !hasEventsToSend(nowNs)
            && acknowledgements.received == sent
            && (!hasSubscriber || deliveries.received == sent);
    }

    /** The JIT compiler optimizes a method that is called often better than the body of a running loop. */
    private void turn(long nowNs) {
        int work = sendDueEvents(nowNs);
        if (!isIpc) {
            work += driver.invoke();
        }
        if (hasSubscriber) {
            work += poll(subscriber);
        }
        work += poll(publisher);
        if (nowNs >= conductorDueNs) {
            aeron.conductorAgentInvoker().invoke();
            conductorDueNs = nowNs + CONDUCTOR_INTERVAL_NS;
        }
        idle.idle(work);
    }

    private int sendDueEvents(long nowNs) {
        int window = intervalNs == 0 ? 1 : WINDOW;
        int count = 0;
        while (count < EVENTS_PER_TURN_MAX && sent - acknowledgements.received < window
                && hasEventsToSend(nowNs) && nextDueNs(nowNs) <= nowNs) {
            event.putLong(0, nextDueNs(nowNs));
            if (publisher.offer(event, 0, event.capacity()) < 0) {
                break;
            }
            sent++;
            count++;
        }
        return count;
    }

    /** One call of `pollEgress` takes only a few messages, and a datagram can hold many more. */
    private static int poll(AeronCluster session) {
        int total = 0;
        for (int count = session.pollEgress(); count > 0; count = session.pollEgress()) {
            total += count;
        }
        return total;
    }

    /** Records the latency of each message of a session. A message begins with the scheduled send time. */
    private final class Receiver implements EgressListener {
        private long[] latenciesNs = new long[0];
        private int samples;
        private long receivedInTime;
        long received;

        void reset(int samplesMax) {
            if (latenciesNs.length < samplesMax) {
                latenciesNs = new long[samplesMax];
            }
            samples = 0;
            receivedInTime = 0;
            received = 0;
        }

        @Override
        public void onMessage(long session, long time, DirectBuffer buffer, int offset, int length, Header header) {
            long nowNs = System.nanoTime();
            received++;
            if (nowNs >= beginNs && nowNs < endNs) {
                receivedInTime++;
            }
            record(buffer.getLong(offset), nowNs);
        }

        void record(long dueNs, long nowNs) {
            if (dueNs >= beginNs && dueNs < endNs) {
                latenciesNs[samples++] = nowNs - dueNs;
            }
        }

        String toJson(double seconds) {
            Arrays.sort(latenciesNs, 0, samples);
            return String.format(Locale.ROOT, "{\"p50_us\":%.2f,\"p99_us\":%.2f,\"achieved_per_s\":%.0f}",
                percentileUs(0.5), percentileUs(0.99), receivedInTime / seconds);
        }

        private double percentileUs(double share) {
            return samples == 0 ? 0 : latenciesNs[(int) Math.ceil(share * samples) - 1] / 1e3;
        }
    }
}
