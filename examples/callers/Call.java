import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.UnixDomainSocketAddress;
import java.nio.channels.*;
import java.nio.file.*;

// Java's HttpClient cannot use a Unix socket. With HTTP/1.0, the response simply ends with the connection.
class Call {
    public static void main(String[] args) throws Exception {
        var arguments = "[\"my long token\"]";
        var request = "POST /call/list HTTP/1.0\r\n"
            + "Claviger-Token: " + Files.readString(Path.of("passwords/proxy.token")) + "\r\n"
            + "Content-Length: " + arguments.getBytes(UTF_8).length + "\r\n\r\n" + arguments;
        try (var proxy = SocketChannel.open(UnixDomainSocketAddress.of("passwords/proxy.sock"))) {
            Channels.newOutputStream(proxy).write(request.getBytes(UTF_8));
            var response = new String(Channels.newInputStream(proxy).readAllBytes(), UTF_8).split("\r\n\r\n", 2);
            if (!response[0].startsWith("HTTP/1.0 200")) throw new RuntimeException(response[1]);
            System.out.print(response[1]);
        }
    }
}
