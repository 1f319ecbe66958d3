// Drives jetcd for tests/it/clients/client_scenario.rs, which describes the commands.
import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.common.exception.CompactedException;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.CloseableClient;
import io.etcd.jetcd.support.Observers;
import java.util.Scanner;

public class Driver {
    static ByteSequence bytes(String text) {
        return ByteSequence.from(text.getBytes());
    }

    static void watch(Client client, String prefix, long revision) {
        var options = WatchOption.builder().isPrefix(true).withRevision(revision).build();
        client.getWatchClient().watch(bytes(prefix), options, response -> {
            for (var event : response.getEvents()) {
                var kv = event.getKeyValue();
                System.out.println(kv.getModRevision() + " " + event.getEventType() + " " + kv.getKey() + " " + kv.getValue().size());
            }
        }, error -> {
            if (error instanceof CompactedException) {
                System.out.println("compacted");
            }
        });
    }

    public static void main(String[] arguments) throws Exception {
        Client client = Client.builder().endpoints("http://" + System.getenv("ENDPOINT")).build();
        var kv = client.getKVClient();
        var leases = client.getLeaseClient();
        long lease = 0;
        CloseableClient renewals = null;
        for (var lines = new Scanner(System.in); lines.hasNextLine();) {
            String[] words = lines.nextLine().split(" ");
            String response = "done";
            switch (words[0]) {
                case "put" -> kv.put(bytes(words[1]), bytes("v".repeat(Integer.parseInt(words[2])))).get();
                case "get" -> response = "" + kv.get(bytes(words[1])).get().getKvs().get(0).getValue().size();
                case "delete" -> kv.delete(bytes(words[1]), DeleteOption.builder().isPrefix(true).build()).get();
                case "compact" -> kv.compact(Long.parseLong(words[1])).get();
                case "lease" -> {
                    lease = leases.grant(Long.parseLong(words[2])).get().getID();
                    renewals = leases.keepAlive(lease, Observers.<LeaseKeepAliveResponse>observer(renewed -> {}));
                    kv.put(bytes(words[1]), bytes(""), PutOption.builder().withLeaseId(lease).build()).get();
                }
                case "revoke" -> {
                    renewals.close();
                    leases.revoke(lease).get();
                }
                default -> {
                    watch(client, words[1], Long.parseLong(words[2]));
                    continue;
                }
            }
            System.out.println(response);
        }
    }
}
