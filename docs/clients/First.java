// Maven: io.etcd:jetcd-core:0.8.7
import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.options.WatchOption;
import java.util.concurrent.CompletableFuture;

public class First {
    static ByteSequence bytes(String text) {
        return ByteSequence.from(text.getBytes());
    }

    public static void main(String[] arguments) throws Exception {
        String endpoint = System.getenv().getOrDefault("ENDPOINT", "127.0.0.1:2379");
        try (Client client = Client.builder().endpoints("http://" + endpoint).build()) {
            var kv = client.getKVClient();
            ByteSequence key = bytes("greeting");
            long revision = kv.put(key, bytes("hello")).get().getHeader().getRevision();
            System.out.println(kv.get(key).get().getKvs().get(0).getValue());

            var event = new CompletableFuture<String>();
            var since = WatchOption.builder().withRevision(revision + 1).build();
            try (var watch = client.getWatchClient().watch(key, since,
                    change -> event.complete(change.getEvents().get(0).getKeyValue().getValue().toString()))) {
                kv.put(key, bytes("hello again")).get();
                System.out.println("event: " + event.get());
            }
        }
    }
}
