import java.io.IOException;

/** How the Java programs talk to failover.py. */
final class Report {
    static final long PACE_MS = 100;

    static void line(String activity, int partition, Object number) {
        System.out.println(activity + " " + partition + " " + number);
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    /** Ends the program when its standard input closes or a thread fails. */
    static void watchForTheEnd() {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        new Thread(() -> {
            try {
                System.in.readAllBytes();
            } catch (IOException error) {
                fail(error);
            }
            Runtime.getRuntime().halt(0);
        }).start();
    }
}
