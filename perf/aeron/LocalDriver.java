import io.aeron.driver.MediaDriver;
import io.aeron.driver.ThreadingMode;
import io.aeron.driver.media.PortManager;
import io.aeron.driver.media.UdpChannel;
import java.net.InetSocketAddress;

/** Starts an Aeron media driver that has no thread of its own and uses only the loopback interface. */
final class LocalDriver {
    static final String HOST = "127.0.0.1";

    static MediaDriver launch(String directory) {
        return MediaDriver.launch(new MediaDriver.Context()
            .aeronDirectoryName(directory)
            .threadingMode(ThreadingMode.INVOKER)
            .senderPortManager(new LoopbackPorts())
            .receiverPortManager(new LoopbackPorts()));
    }

    /** By default, Aeron binds its sending sockets to all interfaces. */
    private static final class LoopbackPorts implements PortManager {
        @Override
        public InetSocketAddress getManagedPort(UdpChannel channel, InetSocketAddress address) {
            return new InetSocketAddress(HOST, address.getPort());
        }

        @Override
        public void freeManagedPort(InetSocketAddress address) {}
    }
}
