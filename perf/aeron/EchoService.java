import io.aeron.ExclusivePublication;
import io.aeron.Image;
import io.aeron.Publication;
import io.aeron.cluster.codecs.CloseReason;
import io.aeron.cluster.service.ClientSession;
import io.aeron.cluster.service.Cluster;
import io.aeron.cluster.service.ClusteredService;
import io.aeron.logbuffer.Header;
import org.agrona.DirectBuffer;

/**
 * Acknowledges each committed event with its first 8 bytes, in which the load puts the scheduled send time.
 * The next byte is the kind of the event.
 */
final class EchoService implements ClusteredService {
    static final int KIND_OFFSET = Long.BYTES;
    /** The service only acknowledges the event. */
    static final byte PUBLISH = 0;
    /** The service also sends the whole event to the subscriber. */
    static final byte DELIVER = 1;
    /** The sender becomes the subscriber, and gets no acknowledgement. */
    static final byte SUBSCRIBE = 2;

    private Cluster cluster;
    private ClientSession subscriber;
    private volatile boolean hasAcknowledged;

    boolean hasAcknowledged() {
        return hasAcknowledged;
    }

    @Override
    public void onSessionMessage(
            ClientSession session, long timestamp, DirectBuffer buffer, int offset, int length, Header header) {
        byte kind = buffer.getByte(offset + KIND_OFFSET);
        if (kind == SUBSCRIBE) {
            subscriber = session;
            return;
        }
        if (kind == DELIVER) {
            send(subscriber, buffer, offset, length);
        }
        send(session, buffer, offset, Long.BYTES);
        // A volatile write for each event would cost a memory fence.
        if (!hasAcknowledged) {
            hasAcknowledged = true;
        }
    }

    private void send(ClientSession session, DirectBuffer buffer, int offset, int length) {
        long result;
        while ((result = session.offer(buffer, offset, length)) < 0) {
            if (result == Publication.CLOSED || result == Publication.MAX_POSITION_EXCEEDED) {
                throw new IllegalStateException("cannot send to the client: " + Publication.errorString(result));
            }
            cluster.idleStrategy().idle();
        }
    }

    @Override
    public void onStart(Cluster cluster, Image snapshot) {
        this.cluster = cluster;
    }

    @Override
    public void onSessionOpen(ClientSession session, long timestamp) {}

    @Override
    public void onSessionClose(ClientSession session, long timestamp, CloseReason reason) {}

    @Override
    public void onTimerEvent(long correlationId, long timestamp) {}

    @Override
    public void onTakeSnapshot(ExclusivePublication snapshot) {}

    @Override
    public void onRoleChange(Cluster.Role role) {}

    @Override
    public void onTerminate(Cluster cluster) {}
}
