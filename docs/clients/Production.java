// Maven: io.etcd:jetcd-core:0.8.7
//
// A worker that registers itself under a lease, and follows the keys under /config/.
// Set ENDPOINTS (https URLs, separated by commas), CA_FILE, APP_USER and APP_PASSWORD.
import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.common.exception.CompactedException;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;
import java.io.File;
import java.net.URI;
import java.time.Duration;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeoutException;

public class Production {
    static final ByteSequence PREFIX = bytes("/config/");

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    public static void main(String[] arguments) throws Exception {
        String[] endpoints = System.getenv("ENDPOINTS").split(",");
        Client client = Client.builder()
                .endpoints(endpoints)
                .sslContext(tls -> tls.trustManager(new File(System.getenv("CA_FILE"))))
                // jetcd checks every member's certificate against this one name.
                .authority(URI.create(endpoints[0]).getHost())
                .user(bytes(System.getenv("APP_USER")))
                .password(bytes(System.getenv("APP_PASSWORD")))
                // Pings detect a member that vanishes without closing its connection.
                .keepaliveTime(Duration.ofSeconds(10))
                .keepaliveTimeout(Duration.ofSeconds(5))
                .build();
        try {
            register(client);
        } catch (ExecutionException | TimeoutException error) {
            exit("cannot register: " + error);
        }

        long next = 0; // The first revision that was not seen. 0: all keys must be read.
        while (true) {
            try {
                next = watch(client, next == 0 ? load(client) : next);
            } catch (ExecutionException | TimeoutException error) {
                System.err.println("retrying: " + error);
            }
            Thread.sleep(500);
        }
    }

    /** Writes a key that is deleted at most 30 seconds after this process dies. */
    static void register(Client client) throws Exception {
        var leases = client.getLeaseClient();
        long id = leases.grant(30).get(30, SECONDS).getID();
        var leased = PutOption.builder().withLeaseId(id).build();
        client.getKVClient().put(bytes("/workers/java"), bytes("alive"), leased).get(5, SECONDS);
        Runnable renew = () -> leases.keepAliveOnce(id).whenComplete((response, error) -> {
            if (error != null && error.toString().contains("lease not found")) {
                exit("the lease has expired");
            }
        });
        Executors.newSingleThreadScheduledExecutor().scheduleAtFixedRate(renew, 5, 5, SECONDS);
    }

    /** Prints all keys, and returns the revision to watch from. */
    static long load(Client client) throws Exception {
        var all = GetOption.builder().isPrefix(true).build();
        var response = client.getKVClient().get(PREFIX, all).get(5, SECONDS);
        response.getKvs().forEach(kv -> System.out.println("PUT " + kv.getKey() + " " + kv.getValue()));
        return response.getHeader().getRevision() + 1;
    }

    /** Prints changes until the watch fails, and returns the revision to resume from. */
    static long watch(Client client, long next) throws InterruptedException {
        var received = new LinkedBlockingQueue<Object>();
        var listener = Watch.listener(received::add, received::add, () -> received.add("the watch has ended"));
        // With withRequireLeader, a member without a leader ends the watch instead of staying silent.
        var options = WatchOption.builder().isPrefix(true).withRevision(next).withRequireLeader(true).build();
        try (var watcher = client.getWatchClient().watch(PREFIX, options, listener)) {
            Object item;
            while ((item = received.take()) instanceof WatchResponse) {
                for (var event : ((WatchResponse) item).getEvents()) {
                    var kv = event.getKeyValue();
                    System.out.println(event.getEventType() + " " + kv.getKey() + " " + kv.getValue());
                    next = kv.getModRevision() + 1;
                }
            }
            System.err.println("retrying: " + item);
            return item instanceof CompactedException ? 0 : next;
        }
    }

    static void exit(String reason) {
        System.err.println(reason);
        System.exit(1);
    }
}
