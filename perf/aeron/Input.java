import java.util.Scanner;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;

/** Reads the standard input, and ends the program when it closes. So no thread spins on after `peers` is killed. */
final class Input {
    static BlockingQueue<String> watch() {
        BlockingQueue<String> lines = new LinkedBlockingQueue<>();
        Thread reader = new Thread(() -> {
            for (Scanner input = new Scanner(System.in); input.hasNextLine(); ) {
                lines.add(input.nextLine());
            }
            Runtime.getRuntime().halt(0);
        });
        reader.setDaemon(true);
        reader.start();
        return lines;
    }
}
