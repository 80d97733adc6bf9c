import java.net.URI;
import java.net.http.*;
import java.nio.file.*;

class Call {
    public static void main(String[] args) throws Exception {
        var request = HttpRequest.newBuilder(URI.create("http://127.0.0.1:7410/call/list"))
            .header("Claviger-Token", Files.readString(Path.of("passwords/proxy.token")))
            .POST(HttpRequest.BodyPublishers.ofString("[\"my long token\"]")).build();
        var response = HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofString());
        if (response.statusCode() != 200) throw new RuntimeException(response.body());
        System.out.print(response.body());
    }
}
