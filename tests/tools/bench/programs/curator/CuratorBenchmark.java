import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.StringJoiner;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.locks.InterProcessLock;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.framework.recipes.nodes.GroupMember;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.apache.zookeeper.Version;

/**
 * The benchmark of Curator's recipes. src/peers/program.rs describes the line protocol. Each
 * contender has its own thread.
 *
 * <pre>CuratorBenchmark ENDPOINT</pre>
 */
public final class CuratorBenchmark {
    // The same as in src/contest.rs.
    private static final int CLIENTS_PER_WRITER = 4;

    private static final List<CuratorFramework> clients = new ArrayList<>();
    private static final List<GroupMember> members = new ArrayList<>();
    private static final ExecutorService threads = Executors.newCachedThreadPool();
    private static String endpoint;
    private static int usedNames;

    /** A recipe. Closing the result of an acquisition releases it. */
    private interface Lock {
        AutoCloseable acquire() throws Exception;
    }

    /** A scenario, as in src/contest.rs. */
    private static final class Contest {
        final String recipe;
        final long workMillis;
        final long millis;
        final int permits;
        final int tasks;
        final long variation;

        Contest(String[] words) {
            recipe = words[1];
            workMillis = Long.parseLong(words[2]);
            millis = Long.parseLong(words[3]);
            permits = Integer.parseInt(words[4]);
            tasks = Integer.parseInt(words[5]);
            variation = Long.parseLong(words[6]);
        }

        long workOf(long task, long hold) {
            long offset = (37 * task + 61 * hold) % (2 * variation + 1);
            long percent = 100 - variation + offset;
            return (workMillis * percent + 50) / 100;
        }
    }

    public static void main(String[] arguments) {
        endpoint = arguments[0];
        try {
            serve();
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private static void serve() throws Exception {
        Properties build = new Properties();
        build.load(InterProcessMutex.class.getResourceAsStream(
                "/META-INF/maven/org.apache.curator/curator-recipes/pom.properties"));
        System.out.println("ready " + build.getProperty("version") + ", ZooKeeper client "
                + Version.getVersion().split("-")[0] + ", Java " + System.getProperty("java.version"));
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            StringJoiner answer = new StringJoiner(" ").add("done");
            obey(line.split(" ")).forEach(number -> answer.add(number.toString()));
            System.out.println(answer);
        }
    }

    private static List<Long> obey(String[] words) throws Exception {
        switch (words[0]) {
            case "connect":
                resize(Integer.parseInt(words[1]), Integer.parseInt(words[2]));
                return List.of();
            case "hold":
                resize(1, Integer.parseInt(words[2]));
                mutex("killed-" + words[1]).acquire();
                return List.of();
            case "free":
                return free(Integer.parseInt(words[1]));
            case "new-names":
                return newNames(Integer.parseInt(words[1]));
            case "at-once":
                return atOnce(Integer.parseInt(words[1]), Integer.parseInt(words[2]));
            case "contend":
                return contend(new Contest(words));
            case "group":
                resizeGroup(Integer.parseInt(words[1]));
                return List.of();
            default:
                throw new IllegalArgumentException(words[0]);
        }
    }

    private static void resize(int size, int ttlSeconds) throws Exception {
        while (clients.size() < size) {
            CuratorFramework client = CuratorFrameworkFactory.builder()
                    .connectString(endpoint)
                    .sessionTimeoutMs(ttlSeconds * 1000)
                    .retryPolicy(new ExponentialBackoffRetry(1000, 3))
                    // The tracker could find the servers' own addresses, and bypass the relay.
                    .ensembleTracker(false)
                    .build();
            client.start();
            client.blockUntilConnected();
            clients.add(client);
        }
        // ZooKeeper's client sleeps for 100 ms when it closes.
        List<Future<List<Long>>> ends = new ArrayList<>();
        while (clients.size() > size) {
            ends.add(threads.submit(clients.remove(size)::close, List.of()));
        }
        join(ends);
    }

    private static Lock mutex(String name) {
        return adapt(new InterProcessMutex(clients.get(0), "/curator/" + name));
    }

    private static Lock lock(Contest contest, int task) {
        CuratorFramework client = clients.get(task % clients.size());
        String path = "/curator/" + contest.recipe + "-" + contest.permits;
        switch (contest.recipe) {
            case "mutex":
                return adapt(new InterProcessMutex(client, path));
            case "semaphore":
                return new InterProcessSemaphoreV2(client, path, contest.permits)::acquire;
            case "rw-lock":
                InterProcessReadWriteLock both = new InterProcessReadWriteLock(client, path);
                return adapt(task % CLIENTS_PER_WRITER == 0 ? both.writeLock() : both.readLock());
            case "election":
                // A latch serves a single term.
                return () -> {
                    LeaderLatch latch = new LeaderLatch(client, path, "10.0.0.1:80");
                    latch.start();
                    latch.await();
                    return latch;
                };
            default:
                throw new IllegalArgumentException(contest.recipe);
        }
    }

    private static Lock adapt(InterProcessLock lock) {
        return () -> {
            lock.acquire();
            return lock::release;
        };
    }

    private static List<Long> free(int rounds) throws Exception {
        Lock lock = mutex("free");
        long began = System.nanoTime();
        for (int round = 0; round < rounds; round++) {
            lock.acquire().close();
        }
        return List.of(System.nanoTime() - began);
    }

    private static List<Long> newNames(int rounds) throws Exception {
        long began = System.nanoTime();
        for (int round = 0; round < rounds; round++) {
            usedNames++;
            mutex("new-" + usedNames).acquire().close();
        }
        return List.of(System.nanoTime() - began);
    }

    private static List<Long> atOnce(int locks, int newPercent) throws Exception {
        CountDownLatch ready = new CountDownLatch(locks);
        CountDownLatch start = new CountDownLatch(1);
        List<Future<List<Long>>> ends = new ArrayList<>();
        for (int number = 0; number < locks; number++) {
            String name = Integer.toString(number);
            if (number * newPercent % 100 < newPercent) {
                usedNames++;
                name = "new-" + usedNames;
            }
            Lock lock = mutex(name);
            ends.add(threads.submit(() -> {
                ready.countDown();
                start.await();
                lock.acquire().close();
                return List.of();
            }));
        }
        ready.await();
        long began = System.nanoTime();
        start.countDown();
        join(ends);
        return List.of(System.nanoTime() - began);
    }

    private static List<Long> contend(Contest contest) throws Exception {
        List<Callable<List<Long>>> contenders = new ArrayList<>();
        long span = contest.millis * 1_000_000;
        long began = System.nanoTime();
        for (int number = 0; number < contest.tasks; number++) {
            Lock lock = lock(contest, number);
            long task = number;
            contenders.add(() -> {
                List<Long> grants = new ArrayList<>();
                for (long hold = 0; hold == 0 || System.nanoTime() - began < span; hold++) {
                    long workMillis = contest.workOf(task, hold);
                    long asked = System.nanoTime() - began;
                    AutoCloseable held = lock.acquire();
                    long granted = System.nanoTime() - began;
                    if (workMillis > 0) {
                        Thread.sleep(workMillis);
                    }
                    grants.addAll(List.of(task, asked, granted, System.nanoTime() - began));
                    held.close();
                }
                return grants;
            });
        }
        return join(threads.invokeAll(contenders));
    }

    private static void resizeGroup(int size) throws Exception {
        while (members.size() > size) {
            members.remove(members.size() - 1).close();
        }
        for (int id = members.size(); id < size; id++) {
            members.add(new GroupMember(clients.get(id), "/curator/members", "m" + id, "10.0.0.1:80".getBytes()));
            members.get(id).start();
        }
        // GroupMember has no listener.
        for (GroupMember member : members) {
            while (member.getCurrentMembers().size() != size) {
                Thread.sleep(1);
            }
        }
    }

    private static List<Long> join(List<Future<List<Long>>> ends) throws Exception {
        List<Long> all = new ArrayList<>();
        for (Future<List<Long>> end : ends) {
            all.addAll(end.get());
        }
        return all;
    }
}
