import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.net.InetSocketAddress;
import java.util.EnumSet;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.jdbc.JdbcCatalog;
import org.apache.iceberg.rest.RESTCatalogAdapter;
import org.apache.iceberg.rest.RESTCatalogServlet;
import org.eclipse.jetty.ee10.servlet.ServletContextHandler;
import org.eclipse.jetty.http.UriCompliance;
import org.eclipse.jetty.server.HttpConnectionFactory;
import org.eclipse.jetty.server.Server;

/** Serves Iceberg's REST catalog API. Its arguments are a port, a directory for its database, and the token that it requires. */
public final class Catalog {
  private Catalog() {}

  public static void main(String[] arguments) throws Exception {
    JdbcCatalog catalog = new JdbcCatalog();
    catalog.setConf(new Configuration());
    String database = "jdbc:sqlite:" + arguments[1] + "/catalog.db";
    catalog.initialize("test", Map.of("uri", database, "warehouse", arguments[1], "clients", "1"));
    ServletContextHandler handler = new ServletContextHandler();
    handler.addServlet(new RESTCatalogServlet(new RESTCatalogAdapter(catalog)), "/*");
    Filter login =
        (request, response, next) -> {
          HttpServletRequest http = (HttpServletRequest) request;
          if (http.getRequestURI().endsWith("/oauth/tokens") || ("Bearer " + arguments[2]).equals(http.getHeader("Authorization"))) {
            next.doFilter(request, response);
          } else {
            ((HttpServletResponse) response).sendError(401);
          }
        };
    handler.addFilter(login, "/*", EnumSet.of(DispatcherType.REQUEST));
    handler.getServletHandler().setDecodeAmbiguousURIs(true);
    Server server = new Server(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])));
    // The levels of a namespace are separated by a control character.
    HttpConnectionFactory http = server.getConnectors()[0].getConnectionFactory(HttpConnectionFactory.class);
    http.getHttpConfiguration().setUriCompliance(UriCompliance.UNSAFE);
    server.setHandler(handler);
    server.start();
    System.out.println("ready");
    server.join();
  }
}
