import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.LongStream;

/** Runs a closed loop of pairs for each input line "WORKERS MILLISECONDS", and prints its result as a line of JSON. */
public final class Load {
    private static final int NAME_BYTES = 60;

    private final Locks locks;
    private final String prefix = "bench/" + UUID.randomUUID() + "/";
    private final AtomicLong names = new AtomicLong();
    private final AtomicLong errors = new AtomicLong();
    private final ExecutorService threads = Executors.newCachedThreadPool();

    private Load(Locks locks) {
        this.locks = locks;
    }

    public static void main(String[] args) throws Exception {
        // The libraries have threads that would keep a failed program alive.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        Locks locks = Locks.open(args[0], args[1]);
        Load load = new Load(locks);
        System.out.println("ready " + locks.library());
        Scanner input = new Scanner(System.in);
        while (input.hasNext()) {
            System.out.println(load.measure(input.nextInt(), Duration.ofMillis(input.nextLong())));
        }
        locks.client().close();
        System.exit(0);
    }

    private String measure(int workers, Duration duration) throws Exception {
        Duration cpuBefore = cpu();
        long start = System.nanoTime();
        List<Callable<LongStream>> loops = new ArrayList<>();
        for (int i = 0; i < workers; i++) {
            int worker = i;
            loops.add(() -> loop(worker, start + duration.toNanos()));
        }
        List<Future<LongStream>> results = threads.invokeAll(loops);
        double seconds = (System.nanoTime() - start) / 1e9;
        double cpuSeconds = cpu().minus(cpuBefore).toNanos() / 1e9;

        LongStream.Builder latencies = LongStream.builder();
        for (Future<LongStream> result : results) {
            result.get().forEach(latencies);
        }
        long[] sorted = latencies.build().sorted().toArray();
        return String.format(Locale.ROOT,
                "{\"pairs\":%d,\"errors\":%d,\"seconds\":%f,\"cpu_seconds\":%f,"
                        + "\"acquire_p50_ms\":%f,\"acquire_p99_ms\":%f}",
                sorted.length, errors.getAndSet(0), seconds, cpuSeconds,
                quantileMillis(sorted, 0.5), quantileMillis(sorted, 0.99));
    }

    /** Returns the acquire latency of each successful pair, in nanoseconds. */
    private LongStream loop(int worker, long deadline) {
        LongStream.Builder latencies = LongStream.builder();
        while (System.nanoTime() - deadline < 0) {
            String name = name(locks.reusesNames() ? worker : names.incrementAndGet());
            try {
                long start = System.nanoTime();
                AutoCloseable grant = locks.recipe().acquire(name);
                long latency = System.nanoTime() - start;
                grant.close();
                latencies.add(latency);
            } catch (Exception e) {
                if (errors.getAndIncrement() == 0) {
                    e.printStackTrace();
                }
            }
        }
        return latencies.build();
    }

    private String name(long number) {
        String digits = Long.toString(number);
        return prefix + "0".repeat(NAME_BYTES - prefix.length() - digits.length()) + digits;
    }

    private static Duration cpu() {
        return ProcessHandle.current().info().totalCpuDuration().orElseThrow();
    }

    private static double quantileMillis(long[] sorted, double quantile) {
        return sorted.length == 0 ? 0 : sorted[(int) (quantile * sorted.length)] / 1e6;
    }
}
