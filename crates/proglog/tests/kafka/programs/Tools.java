import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.Field;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs Kafka's tools one after the other, as if each had a JVM of its own. A line of input has the class, its standard
 * input in Base64 and its arguments, between tabs. The answer has the exit status, and all output in Base64.
 */
public class Tools {
    private static final int HANGS = 124;

    public static void main(String[] none) throws Exception {
        var requests = new BufferedReader(new InputStreamReader(System.in));
        var answers = System.out;
        for (String line; (line = requests.readLine()) != null; ) {
            var fields = line.split("\t", -1);
            var output = new ByteArrayOutputStream();
            System.setIn(new ByteArrayInputStream(Base64.getDecoder().decode(fields[1])));
            System.setOut(new PrintStream(output, true));
            System.setErr(new PrintStream(output, true));
            int status = run(fields[0], Arrays.copyOfRange(fields, 2, fields.length));
            answers.println(status + " " + Base64.getEncoder().encodeToString(output.toByteArray()));
        }
        Runtime.getRuntime().halt(0);
    }

    private static int run(String tool, String[] arguments) throws Exception {
        var status = new CompletableFuture<Integer>();
        // An exception would reach the tool's own handlers, which a real exit does not.
        Exit.Procedure end = (code, message) -> {
            status.complete(code);
            while (true) LockSupport.park();
        };
        Exit.setExitProcedure(end);
        Exit.setHaltProcedure(end);
        field("org.apache.kafka.tools.consumer.ConsoleConsumer", "messageCount").set(null, 0);
        field("org.apache.kafka.tools.consumer.ConsoleShareConsumer", "messageCount").set(null, 0);
        new Thread(() -> {
            try {
                Class.forName(tool).getMethod("main", String[].class).invoke(null, (Object) arguments);
                status.complete(0);
            } catch (ReflectiveOperationException error) {
                (error.getCause() == null ? error : error.getCause()).printStackTrace();
                status.complete(1);
            }
        }).start();
        int code = status.completeOnTimeout(HANGS, 90, TimeUnit.SECONDS).get();
        runShutdownHooks();
        return code;
    }

    /** Producers are flushed there, and the verifiable tools do not add theirs through {@link Exit}. */
    private static void runShutdownHooks() throws Exception {
        var hooks = (Map<?, ?>) field("java.lang.ApplicationShutdownHooks", "hooks").get(null);
        for (Object each : List.copyOf(hooks.keySet())) {
            var hook = (Thread) each;
            Runtime.getRuntime().removeShutdownHook(hook);
            hook.start();
            hook.join(60_000);
        }
    }

    private static Field field(String owner, String name) throws ReflectiveOperationException {
        var field = Class.forName(owner).getDeclaredField(name);
        field.setAccessible(true);
        return field;
    }
}
